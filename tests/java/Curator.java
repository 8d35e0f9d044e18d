import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintWriter;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessLock;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.retry.RetryForever;

/**
 * Locks of Apache Curator. Without arguments, each input line `ADDRESS CLIENTS TASKS MILLIS` measures them.
 * `ADDRESS SESSION RESOURCE` hears orders: `KIND PATH`
 * locks, `KIND PATH SECTIONS` works so often under the lock, and `unlock` gives back.
 */
public class Curator {
    public static void main(String[] args) throws Exception {
        if (args.length == 0) {
            for (Scanner rounds = new Scanner(System.in); rounds.hasNext(); ) {
                say("measured " + measure(rounds.next(), rounds.nextInt(), rounds.nextInt(), rounds.nextInt()));
            }
            return;
        }
        int session = Integer.parseInt(args[1]);
        CuratorFramework curator = CuratorFrameworkFactory.newClient(args[0], session, session, new RetryForever(100));
        curator.start();
        Socket resource = new Socket("127.0.0.1", Integer.parseInt(args[2]));
        resource.setTcpNoDelay(true);
        PrintWriter writes = new PrintWriter(resource.getOutputStream(), true);
        BufferedReader answers = new BufferedReader(new InputStreamReader(resource.getInputStream()));
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        InterProcessLock lock = null;
        say("ready");
        for (String line; (line = orders.readLine()) != null; ) {
            String[] order = line.split(" ");
            if (order.length == 1) {
                lock.release();
                say("unlocked");
                continue;
            }
            lock = lock(curator, order[0], order[1]);
            if (order.length == 2) {
                lock.acquire();
                say("locked");
                continue;
            }
            for (int section = 0; section < Integer.parseInt(order[2]); section++) {
                lock.acquire();
                long token = 64 * curator.checkExists().forPath(order[1]).getPzxid();
                // Whoever comes in between writes with a larger one.
                for (int write = 0; write < 2; write++) {
                    writes.println("write:" + token + " hot");
                    answers.readLine();
                }
                lock.release();
            }
            say("done");
        }
    }

    /** How many sections a second these tasks work, each for itself. */
    private static long measure(String address, int clients, int tasks, int millis) throws Exception {
        LongAdder sections = new LongAdder();
        List<Thread> threads = new ArrayList<>();
        List<CuratorFramework> all = new ArrayList<>();
        for (int client = 0; client < clients; client++) {
            CuratorFramework curator = CuratorFrameworkFactory.newClient(address, new RetryForever(100));
            curator.start();
            curator.blockUntilConnected();
            all.add(curator);
        }
        long end = System.nanoTime() + millis * 1_000_000L;
        for (int task = 0; task < clients * tasks; task++) {
            InterProcessLock lock = new InterProcessMutex(all.get(task % clients), "/measured");
            threads.add(new Thread(() -> {
                try {
                    while (System.nanoTime() < end) {
                        if (lock.acquire(end - System.nanoTime(), TimeUnit.NANOSECONDS)) {
                            lock.release();
                            sections.increment();
                        }
                    }
                } catch (Exception error) {
                    throw new IllegalStateException(error);
                }
            }));
        }
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        all.forEach(CuratorFramework::close);
        return sections.sum() * 1000 / millis;
    }

    private static InterProcessLock lock(CuratorFramework curator, String kind, String path) {
        return switch (kind) {
            case "mutex" -> new InterProcessMutex(curator, path);
            case "read" -> new InterProcessReadWriteLock(curator, path).readLock();
            default -> new InterProcessReadWriteLock(curator, path).writeLock();
        };
    }

    private static void say(String line) {
        System.out.println("@" + line);
    }
}
