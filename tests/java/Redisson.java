import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import org.redisson.api.RAtomicLong;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.ShardedSubscriptionMode;

/** Does with locks of Redisson what it is told: `THREAD VERB KIND NAME`. Answers `@THREAD ANSWER`. */
public class Redisson {
    public static void main(String[] args) throws Exception {
        Config config = new Config();
        String[] addresses = args[0].split(",");
        switch (args.length > 2 ? args[2] : "single") {
            case "single" -> config.useSingleServer().setAddress(addresses[0]);
            case "sentinel" -> config.useSentinelServers().setMasterName("main").addSentinelAddress(addresses);
            default -> config.useClusterServers()
                    .setShardedSubscriptionMode(ShardedSubscriptionMode.valueOf(args[2]))
                    .setScanInterval(500)
                    .addNodeAddress(addresses);
        }
        config.setLockWatchdogTimeout(Long.parseLong(args[1]));
        RedissonClient client = org.redisson.Redisson.create(config);
        Map<String, ExecutorService> threads = new HashMap<>();
        say("ready");
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = orders.readLine()) != null; ) {
            String[] order = line.split(" ");
            threads.computeIfAbsent(order[0], name -> Executors.newSingleThreadExecutor())
                    .execute(() -> say(order[0] + " " + obey(client, order)));
        }
        System.exit(0);
    }

    private static String obey(RedissonClient client, String[] order) {
        Lock lock = switch (order[2]) {
            case "lock" -> client.getLock(order[3]);
            case "fair" -> client.getFairLock(order[3]);
            case "fenced" -> client.getFencedLock(order[3]);
            case "spin" -> client.getSpinLock(order[3]);
            case "non-reentrant" -> client.getNonReentrantLock(order[3]);
            case "non-reentrant-fair" -> client.getNonReentrantFairLock(order[3]);
            case "multi" -> client.getMultiLock(
                    Arrays.stream(order[3].split(",")).map(client::getLock).toArray(RLock[]::new));
            case "group" -> client.getMultiLock("group", List.of((Object[]) order[3].split(",")));
            case "read" -> client.getReadWriteLock(order[3]).readLock();
            default -> client.getReadWriteLock(order[3]).writeLock();
        };
        try {
            switch (order[1]) {
                case "lock" -> lock.lock();
                case "wait" -> {
                    return lock.tryLock(Long.parseLong(order[4]), TimeUnit.valueOf(order[5])) ? "locked" : "false";
                }
                case "unlock" -> lock.unlock();
                case "count" -> {
                    RAtomicLong count = client.getAtomicLong("count");
                    for (int turn = 0; turn < 100; turn++) {
                        lock.lock();
                        count.set(count.get() + 1); // in two steps
                        lock.unlock();
                    }
                }
                default -> {
                    return String.valueOf(lock.tryLock());
                }
            }
            return order[1] + "ed";
        } catch (RuntimeException | InterruptedException error) {
            return error.toString();
        }
    }

    private static synchronized void say(String line) {
        System.out.println("@" + line);
    }
}
