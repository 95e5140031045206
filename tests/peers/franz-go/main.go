// franz-go as other people run it: a producer at a steady rate, or a consumer of a group, which print
// each acknowledgement and each record in the format of Kafka's VerifiableProducer and
// VerifiableConsumer. SIGTERM shuts them down.
//
//	produce BOOTSTRAP TOPIC PREFIX RATE
//	consume BOOTSTRAP TOPIC GROUP [classic|consumer]
//	share BOOTSTRAP TOPIC GROUP
//	log-in BOOTSTRAP TOPIC MECHANISM CA PASSWORD    produces the lines of the input as the user app, or with $TOKEN
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type event struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Offset  int64  `json:"offset"`
	Message string `json:"message,omitempty"`
}

var (
	lock   sync.Mutex
	output = bufio.NewWriter(os.Stdout)
)

func emit(value event) {
	line, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	lock.Lock()
	defer lock.Unlock()
	output.Write(append(line, '\n'))
	output.Flush()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if len(os.Args) < 5 {
		fmt.Fprintln(os.Stderr, "produce BOOTSTRAP TOPIC PREFIX RATE, or consume BOOTSTRAP TOPIC GROUP")
		os.Exit(2)
	}
	seeds := kgo.SeedBrokers(strings.Split(os.Args[2], ",")...)
	topic := os.Args[3]
	switch os.Args[1] {
	case "produce":
		rate, err := strconv.Atoi(os.Args[5])
		if err != nil {
			panic(err)
		}
		produce(ctx, seeds, topic, os.Args[4], rate)
	case "consume":
		options := []kgo.Opt{seeds, kgo.ConsumeTopics(topic), kgo.ConsumerGroup(os.Args[4])}
		if len(os.Args) > 5 {
			protocols := map[string]kgo.Opt{"classic": kgo.Balancers(kgo.RangeBalancer()), "consumer": kgo.ServerSideBalancer()}
			options = append(options, protocols[os.Args[5]])
		}
		consume(ctx, options...)
	case "share":
		consume(ctx, seeds, kgo.ConsumeTopics(topic), kgo.ShareGroup(os.Args[4]))
	case "log-in":
		logIn(ctx, seeds, topic, os.Args[4], os.Args[5], os.Args[6])
	default:
		os.Exit(2)
	}
}

func produce(ctx context.Context, seeds kgo.Opt, topic, prefix string, rate int) {
	client, err := kgo.NewClient(seeds, kgo.DefaultProduceTopic(topic))
	if err != nil {
		panic(err)
	}
	began := time.Now()
	for number := 0; ctx.Err() == nil; number++ {
		time.Sleep(time.Until(began.Add(time.Duration(number) * time.Second / time.Duration(rate))))
		value := fmt.Sprintf("%s.%d", prefix, number)
		// Not the signal's context: what was handed over is delivered.
		client.Produce(context.Background(), kgo.StringRecord(value), func(record *kgo.Record, err error) {
			if err != nil {
				emit(event{Name: "producer_send_error", Value: string(record.Value), Message: err.Error()})
				return
			}
			emit(event{Name: "producer_send_success", Value: string(record.Value), Offset: record.Offset})
		})
	}
	if err := client.Flush(context.Background()); err != nil {
		panic(err)
	}
	client.Close()
}

func consume(ctx context.Context, options ...kgo.Opt) {
	client, err := kgo.NewClient(options...)
	if err != nil {
		panic(err)
	}
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(topic string, partition int32, err error) {
			if ctx.Err() == nil {
				fmt.Fprintf(os.Stderr, "%s-%d: %v\n", topic, partition, err)
			}
		})
		fetches.EachRecord(func(record *kgo.Record) {
			emit(event{Name: "record_data", Value: string(record.Value), Offset: record.Offset})
			// This does nothing outside a share group.
			record.Ack(kgo.AckAccept)
		})
	}
	client.Close()
}

func logIn(ctx context.Context, seeds kgo.Opt, topic, mechanism, ca, password string) {
	pem, err := os.ReadFile(ca)
	if err != nil {
		panic(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: "app", Pass: password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: "app", Pass: password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: "app", Pass: password}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: os.Getenv("TOKEN")}.AsMechanism(),
	}
	client, err := kgo.NewClient(seeds, kgo.DefaultProduceTopic(topic), kgo.SASL(mechanisms[mechanism]),
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	if err != nil {
		panic(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := client.ProduceSync(ctx, kgo.StringRecord(lines.Text())).FirstErr(); err != nil {
			panic(err)
		}
	}
	client.Close()
}
