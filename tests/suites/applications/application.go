// The application of the suite `networks` with franz-go. The suite describes its arguments and its output.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var ctx = context.Background()

func main() {
	role, topic := os.Args[1], os.Args[2]
	// SSL_CERT_FILE names the CA.
	options := []kgo.Opt{kgo.DialTLSConfig(&tls.Config{}), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil))}
	for _, property := range os.Args[3:] {
		key, value, _ := strings.Cut(property, "=")
		options = append(options, translate(role, key, value)...)
	}
	if role == "produce" {
		produce(must(kgo.NewClient(append(options, kgo.DefaultProduceTopic(topic))...)))
	} else {
		consume(must(kgo.NewClient(append(options, kgo.ConsumeTopics(topic))...)))
	}
}

// translate returns the options for a property of the Java client.
func translate(role, key, value string) []kgo.Opt {
	number, _ := strconv.Atoi(value)
	switch {
	case key == "group.id" && role == "share":
		return []kgo.Opt{kgo.ShareGroup(value), kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			report(results.Error())
		})}
	case key == "group.id":
		return []kgo.Opt{kgo.ConsumerGroup(value), kgo.OnPartitionsAssigned(printer("assigned")),
			kgo.OnPartitionsRevoked(printer("revoked")), kgo.OnPartitionsLost(printer("lost"))}
	case key == "group.protocol" && value == "consumer":
		// Unlike ServerSideBalancer, this also works before 1.22.
		return []kgo.Opt{kgo.WithContext(context.WithValue(ctx, "opt_in_kafka_next_gen_balancer_beta", true))}
	case key == "auto.offset.reset" && value == "earliest":
		return nil
	}
	option, isKnown := map[string]kgo.Opt{
		"bootstrap.servers":  kgo.SeedBrokers(value),
		"sasl.password":      kgo.SASL(scram.Auth{User: "app", Pass: value}.AsSha512Mechanism()),
		"transactional.id":   kgo.TransactionalID(value),
		"linger.ms":          kgo.ProducerLinger(time.Duration(number) * time.Millisecond),
		"batch.size":         kgo.ProducerBatchMaxBytes(int32(number)),
		"compression.type":   kgo.ProducerBatchCompression(kgo.Lz4Compression()),
		"fetch.min.bytes":    kgo.FetchMinBytes(int32(number)),
		"session.timeout.ms": kgo.SessionTimeout(time.Duration(number) * time.Millisecond),
	}[key]
	if !isKnown {
		panic("unknown property " + key)
	}
	return []kgo.Opt{option}
}

func produce(client *kgo.Client) {
	isTransactional := client.OptValues(kgo.TransactionalID)[1].(bool)
	for input := bufio.NewReader(os.Stdin); ; {
		must(input.Peek(1))
		if isTransactional {
			report(client.BeginTransaction())
		}
		for input.Buffered() > 0 {
			line := strings.TrimSpace(must(input.ReadString('\n')))
			client.Produce(ctx, kgo.KeyStringRecord(line, line), func(_ *kgo.Record, err error) { report(err) })
		}
		if isTransactional {
			report(client.Flush(ctx))
			report(client.EndTransaction(ctx, kgo.TryCommit))
		}
	}
}

func consume(client *kgo.Client) {
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { report(err) })
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Println("record", string(record.Key))
			record.Ack(kgo.AckAccept)
		})
		// Ack and FlushAcks do nothing outside a share group.
		client.FlushAcks(ctx)
	}
}

func printer(event string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(ctx context.Context, client *kgo.Client, topics map[string][]int32) {
		fmt.Println(event, len(topics[os.Args[2]]))
		// The callback replaces the default one, which commits. The other clients only log a failure of this commit.
		if event == "revoked" {
			client.CommitUncommittedOffsets(ctx)
		}
	}
}

func report(err error) {
	if err != nil {
		fmt.Println("error", err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
