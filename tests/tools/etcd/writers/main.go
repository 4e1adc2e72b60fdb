// Command writers puts keys through etcd's client until its standard input closes.
//
// The arguments are the endpoints. It prints "ok" for every hundredth write, a line for
// each failed write, and finally the number of acknowledged writes and of stored keys.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const writers = 8

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	var stopped atomic.Bool
	var acknowledged atomic.Int64
	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			for n := 0; !stopped.Load(); n++ {
				if err := put(client, writer, n); err != nil {
					fmt.Println("failed:", err)
				} else if acknowledged.Add(1)%100 == 0 {
					fmt.Println("ok")
				}
			}
		})
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	stopped.Store(true)
	group.Wait()
	stored, err := client.Get(context.Background(), "w/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(acknowledged.Load(), stored.Count)
}

func put(client *clientv3.Client, writer, n int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if writer%2 == 0 {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	_, err := client.Put(ctx, fmt.Sprintf("w/%d/%d", writer, n), "v")
	return err
}
