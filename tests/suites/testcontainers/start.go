// Starts the image with the module of Testcontainers for Go, prints its address, and stops it at the end of the input.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
)

func main() {
	ctx := context.Background()
	container, err := kafka.Run(ctx, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer container.Terminate(ctx)
	brokers, err := container.Brokers(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(brokers[0])
	io.ReadAll(os.Stdin)
}
