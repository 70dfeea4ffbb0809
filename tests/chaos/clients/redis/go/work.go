// The workload of ../../redis_clients.py, using go-redis.
package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

func main() {
	name, client := os.Args[1], connectRedis(os.Args[2:], os.Getenv("TOKEN"))
	for worker := range 3 {
		go func() {
			for ; ; time.Sleep(10 * time.Millisecond) {
				if count, err := client.Incr(context.Background(), fmt.Sprint(name, ":", worker)).Result(); err == nil {
					fmt.Println("ok", worker, count)
				} else {
					fmt.Println("error", worker, err)
				}
			}
		}()
	}
	select {}
}
