// Runs Bucket4j with Lettuce for ../../test_failover.py. The program exits if any call fails.

import io.github.bucket4j.BucketConfiguration;
import io.github.bucket4j.distributed.ExpirationAfterWriteStrategy;
import io.github.bucket4j.redis.lettuce.Bucket4jLettuce;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;

public class Work {
    static final Map<String, Integer> allowed = new ConcurrentHashMap<>();
    static volatile boolean isOver = false;

    static void work(String address, int limit) {
        var client = RedisClient.create("redis://" + address);
        // Disable retries, so that no error is hidden.
        client.setOptions(ClientOptions.builder().autoReconnect(false).build());
        var buckets = Bucket4jLettuce.casBasedBuilder(client)
            .expirationAfterWrite(
                ExpirationAfterWriteStrategy.basedOnTimeForRefillingBucketUpToMax(Duration.ofMinutes(1)))
            .build();
        var configuration = BucketConfiguration.builder()
            .addLimit(bucket -> bucket.capacity(limit).refillIntervally(limit, Duration.ofHours(1)))
            .build();
        for (int round = 0; !isOver; round++) {
            String key = "bucket4j:" + round;
            var bucket = buckets.builder().build(key.getBytes(), () -> configuration);
            allowed.putIfAbsent(key, 0);
            while (bucket.tryConsume(1)) {
                allowed.merge(key, 1, Integer::sum);
            }
        }
    }

    static void waitFor(int more) throws InterruptedException {
        int wanted = allowed.size() + more;
        while (allowed.size() < wanted) {
            Thread.sleep(10);
        }
    }

    static void main(String[] given) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((_, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        int limit = Integer.parseInt(given[0]);
        int rounds = Integer.parseInt(given[1]);
        List<Thread> workers = new ArrayList<>();
        Arrays.stream(given).skip(2).forEach(address -> workers.add(new Thread(() -> work(address, limit))));
        workers.forEach(Thread::start);
        waitFor(rounds);
        IO.println("working");
        System.in.read();
        waitFor(rounds);
        isOver = true;
        for (Thread worker : workers) {
            worker.join();
        }
        String all = allowed.entrySet().stream()
            .map(each -> "\"" + each.getKey() + "\": " + each.getValue()).collect(Collectors.joining(", "));
        IO.println("{\"allowed\": {" + all + "}}");
        System.exit(0);
    }
}
