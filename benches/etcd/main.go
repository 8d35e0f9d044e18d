// How many sections a second etcd's own Mutex does: main.go URL CLIENTS TASKS SECONDS One|NewPerCycle
package main

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func number(at int) int {
	return must(strconv.Atoi(os.Args[at]))
}

func main() {
	var count atomic.Int64
	var all sync.WaitGroup
	ready := make(chan struct{})
	for range number(2) {
		client := must(clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}}))
		for range number(3) {
			// Tasks that share a session share its locks.
			session := must(concurrency.NewSession(client))
			all.Add(1)
			go func() {
				defer all.Done()
				<-ready
				for began := time.Now(); time.Since(began) < time.Duration(number(4))*time.Second; {
					name := "go"
					if os.Args[5] == "NewPerCycle" {
						name += strconv.FormatUint(rand.Uint64(), 10)
					}
					mutex := concurrency.NewMutex(session, name)
					must(0, mutex.Lock(context.Background()))
					must(0, mutex.Unlock(context.Background()))
					count.Add(1)
				}
			}()
		}
	}
	started := time.Now()
	close(ready)
	all.Wait()
	fmt.Println(float64(count.Load()) / time.Since(started).Seconds())
}
