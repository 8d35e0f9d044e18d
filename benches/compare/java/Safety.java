import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Scanner;
import java.util.concurrent.locks.Lock;
import org.redisson.Redisson;
import org.redisson.config.Config;

/**
 * Redisson's runner for the benchmark `safety`. src/bin/safety/runner.rs describes its input and output.
 * Its arguments are the URL of one server, or those of several Sentinels.
 */
class Safety {
  static long now() {
    return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
  }

  static void runJob(Lock lock, String name, long millis) {
    try {
      lock.lock();
      System.out.println("@started " + name + " " + now());
      Thread.sleep(millis);
      System.out.println("@stopped " + name + " " + now());
      lock.unlock();
      System.out.println("@succeeded " + name);
    } catch (InterruptedException | RuntimeException error) {
      System.out.println("@failed " + name + " " + error.getClass().getName());
    }
  }

  public static void main(String[] urls) {
    var config = new Config();
    if (urls.length == 1) {
      config.useSingleServer().setAddress(urls[0]);
    } else {
      config.useSentinelServers().setMasterName("main").addSentinelAddress(urls);
    }
    var client = Redisson.create(config);
    System.out.println("@ready");
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      var words = input.nextLine().split(" ");
      new Thread(() -> runJob(client.getLock(words[0]), words[0], Long.parseLong(words[1]))).start();
    }
    System.exit(0);
  }
}
