import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The same as main.go, with Redisson. */
class Compare {
  static Lock open(RedissonClient client, String name, int task, long cycle) {
    if (name.startsWith("fresh")) return client.getLock(name + "-" + task + "-" + cycle);
    if (name.startsWith("free")) return client.getLock(name + task);
    if (name.startsWith("fair")) return client.getFairLock(name);
    if (name.startsWith("read")) return client.getReadWriteLock(name).readLock();
    if (!name.startsWith("mixed")) return client.getLock(name);
    var random = ThreadLocalRandom.current();
    var lock = client.getReadWriteLock(name + "-" + random.nextInt(1000));
    return random.nextInt(20) == 0 ? lock.writeLock() : lock.readLock();
  }

  static String sections(List<RedissonClient> clients, int tasks, long millis, String name) throws Exception {
    var counts = new long[tasks];
    var waits = new ConcurrentLinkedQueue<Long>();
    var threads = new ArrayList<Thread>();
    long end = System.nanoTime() + millis * 1_000_000;
    for (int i = 0; i < tasks; i++) {
      var client = clients.get(i % clients.size());
      int task = i;
      threads.add(new Thread(() -> {
        if (name.startsWith("reenter")) client.getLock(name).lock();
        while (System.nanoTime() < end) {
          long started = System.nanoTime();
          var lock = open(client, name, task, counts[task]);
          try {
            lock.lockInterruptibly();
          } catch (InterruptedException over) {
            return;
          } finally {
            waits.add(System.nanoTime() - started);
          }
          if (name.startsWith("work")) LockSupport.parkNanos(1_000_000);
          lock.unlock();
          counts[task]++;
        }
      }));
    }
    for (var thread : threads) thread.start();
    Thread.sleep(millis);
    for (var thread : threads) thread.interrupt();
    for (var thread : threads) thread.join();
    double total = 0, squares = 0;
    for (long count : counts) {
      total += count;
      squares += count * count;
    }
    var sorted = waits.stream().sorted().toList();
    return total * 1000 / millis + " " + sorted.get(sorted.size() / 2) / 1000 + " "
        + sorted.get(sorted.size() * 99 / 100) / 1000 + " " + total * total / (tasks * squares);
  }

  static double handOver(List<RedissonClient> clients, long millis, String name) throws Exception {
    var times = new ArrayList<Long>();
    long end = System.nanoTime() + millis * 1_000_000;
    while (System.nanoTime() < end) {
      var lock = clients.get(0).getLock(name);
      lock.lock();
      var inside = new AtomicLong();
      var next = new Thread(() -> {
        var other = clients.get(1).getLock(name);
        other.lock();
        inside.set(System.nanoTime());
        other.unlock();
      });
      next.start();
      Thread.sleep(20); // the other one waits
      long released = System.nanoTime();
      lock.unlock();
      next.join();
      times.add(inside.get() - released);
    }
    times.sort(null);
    return times.get(times.size() / 2) / 1000.0;
  }

  /** Starts a request at each of the times, in microseconds, whether or not earlier ones have ended. */
  static String arrivals(List<RedissonClient> clients, String[] times, String name) throws Exception {
    var threads = Executors.newCachedThreadPool();
    var requests = new ArrayList<Future<Long>>();
    long began = System.nanoTime();
    for (String time : times) {
      long micros = Long.parseLong(time), due = began + micros * 1000;
      while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
      var lock = clients.get((int) (micros % clients.size())).getLock(name);
      long arrived = System.nanoTime();
      requests.add(threads.submit(() -> {
        lock.lock();
        long wait = System.nanoTime() - arrived;
        Thread.sleep(5);
        lock.unlock();
        return wait;
      }));
    }
    var waits = new ArrayList<Long>();
    for (var request : requests) waits.add(request.get());
    double rate = waits.size() * 1e9 / (System.nanoTime() - began);
    threads.shutdown();
    waits.sort(null);
    return rate + " " + waits.get(waits.size() / 2) / 1000 + " " + waits.get(waits.size() * 99 / 100) / 1000;
  }

  public static void main(String[] words) throws Exception {
    var lines = new Scanner(System.in);
    while (lines.hasNext()) {
      lines.next(); // there is one library
      int port = lines.nextInt(), count = lines.nextInt(), tasks = lines.nextInt();
      long millis = lines.nextLong();
      String name = lines.next();
      var clients = new ArrayList<RedissonClient>();
      for (int i = 0; i < count; i++) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        clients.add(Redisson.create(config));
      }
      System.out.println(
          name.startsWith("arrivals") ? arrivals(clients, lines.nextLine().trim().split(" "), name)
              : tasks == 0 ? handOver(clients, millis, name) : sections(clients, tasks, millis, name));
      for (var client : clients) client.shutdown();
    }
    System.exit(0);
  }
}
