// What locks of Go libraries do, each as its README says. Reads lines "LIBRARY PORT CLIENTS TASKS MILLISECONDS NAME", and
// answers with sections a second, p50 and p99 wait and fairness, or where TASKS is 0 with the microseconds of a hand-over.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

// Takes the lock of that name, and gives what unlocks it, or nothing if the context has ended before.
type locker func(until context.Context, name string) func()

var background = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func open(library, address string) (locker, func()) {
	if library == "rueidislock" {
		locks := must(rueidislock.NewLocker(rueidislock.LockerOption{
			ClientOption:   rueidis.ClientOption{InitAddress: []string{address}},
			KeyMajority:    1,
			NoLoopTracking: true,
		}))
		return func(until context.Context, name string) func() {
			_, cancel, err := locks.WithContext(until, name)
			if err != nil {
				return nil
			}
			return cancel
		}, locks.Close
	}
	client := redis.NewClient(&redis.Options{Addr: address})
	end := func() { client.Close() }
	if library == "redsync" {
		locks := redsync.New(goredis.NewPool(client))
		return func(until context.Context, name string) func() {
			mutex := locks.NewMutex(name)
			for until.Err() == nil { // it gives up after 32 tries
				if mutex.LockContext(until) == nil {
					return func() { must(mutex.Unlock()) }
				}
			}
			return nil
		}, end
	}
	locks := redislock.New(client)
	retry := &redislock.Options{RetryStrategy: redislock.LinearBackoff(100 * time.Millisecond)}
	return func(until context.Context, name string) func() {
		for until.Err() == nil {
			if lock, err := locks.Obtain(until, name, 30*time.Second, retry); err == nil {
				return func() { must(0, lock.Release(background)) }
			}
		}
		return nil
	}, end
}

func sections(lockers []locker, tasks int, round time.Duration, name string) string {
	counts, waits := make([]float64, tasks), make([][]time.Duration, tasks)
	var all sync.WaitGroup
	until, end := context.WithTimeout(background, round)
	defer end()
	for task := range tasks {
		all.Go(func() {
			for until.Err() == nil {
				own := name
				if strings.HasPrefix(name, "fresh") {
					own = fmt.Sprint(name, "-", task, "-", len(waits[task]))
				}
				started := time.Now()
				unlock := lockers[task%len(lockers)](until, own)
				waits[task] = append(waits[task], time.Since(started))
				if unlock != nil {
					if strings.HasPrefix(name, "work") {
						time.Sleep(time.Millisecond)
					}
					unlock()
					counts[task]++
				}
			}
		})
	}
	all.Wait()
	var total, squares float64
	for _, count := range counts {
		total, squares = total+count, squares+count*count
	}
	sorted := slices.Concat(waits...)
	slices.Sort(sorted)
	p50, p99 := sorted[len(sorted)/2], sorted[len(sorted)*99/100]
	return fmt.Sprint(total/round.Seconds(), p50.Microseconds(), p99.Microseconds(), total*total/(float64(tasks)*squares))
}

// lockWithRetries starts over every second, because rueidislock can miss a release and then waits forever.
func lockWithRetries(lock locker, name string) func() {
	for {
		attempt, cancel := context.WithTimeout(background, time.Second)
		if unlock := lock(attempt, name); unlock != nil {
			return func() {
				unlock()
				cancel()
			}
		}
		cancel()
	}
}

func handOver(lockers []locker, round time.Duration, name string) float64 {
	var times []float64
	for began := time.Now(); time.Since(began) < round; {
		unlock := lockWithRetries(lockers[0], name)
		inside := make(chan time.Time)
		go func() {
			unlock := lockWithRetries(lockers[1], name)
			entered := time.Now()
			unlock()
			inside <- entered
		}()
		time.Sleep(20 * time.Millisecond) // the other one waits
		released := time.Now()
		unlock()
		times = append(times, float64((<-inside).Sub(released).Microseconds()))
	}
	slices.Sort(times)
	return times[len(times)/2]
}

// arrivals starts a request at each of the times, in microseconds, whether or not earlier ones have ended.
func arrivals(lockers []locker, times []string, name string) string {
	waits := make([]time.Duration, len(times))
	var all sync.WaitGroup
	began := time.Now()
	for index, text := range times {
		micros := must(strconv.Atoi(text))
		time.Sleep(time.Until(began.Add(time.Duration(micros) * time.Microsecond)))
		arrived := time.Now()
		all.Go(func() {
			unlock := lockWithRetries(lockers[micros%len(lockers)], name)
			waits[index] = time.Since(arrived)
			time.Sleep(5 * time.Millisecond)
			unlock()
		})
	}
	all.Wait()
	rate := float64(len(waits)) / time.Since(began).Seconds()
	slices.Sort(waits)
	return fmt.Sprint(rate, waits[len(waits)/2].Microseconds(), waits[len(waits)*99/100].Microseconds())
}

func main() {
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var library, port, name string
		var clients, tasks, millis int
		must(fmt.Sscan(lines.Text(), &library, &port, &clients, &tasks, &millis, &name))
		lockers, ends := make([]locker, clients), make([]func(), clients)
		for at := range lockers {
			lockers[at], ends[at] = open(library, "127.0.0.1:"+port)
		}
		round := time.Duration(millis) * time.Millisecond
		if strings.HasPrefix(name, "arrivals") {
			fmt.Println(arrivals(lockers, strings.Fields(lines.Text())[6:], name))
		} else if tasks == 0 {
			fmt.Println(handOver(lockers, round, name))
		} else {
			fmt.Println(sections(lockers, tasks, round, name))
		}
		for _, end := range ends {
			end()
		}
	}
}
