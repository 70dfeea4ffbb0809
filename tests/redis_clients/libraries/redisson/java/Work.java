// Runs Redisson's RMap, RBlockingQueue, RTopic and RLock.

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

public class Work {
    static RedissonClient connect(String master, List<String> ports) {
        // The timeout frees the lock if the reply to the acquisition was lost. The default is 30 seconds.
        var config = new Config().setLockWatchdogTimeout(10_000);
        var addresses = ports.stream().map(port -> "redis://127.0.0.1:" + port).toArray(String[]::new);
        if (master.isEmpty()) {
            config.useSingleServer().setAddress(addresses[0]);
        } else {
            config.useSentinelServers().setMasterName(master).addSentinelAddress(addresses);
        }
        return Redisson.create(config);
    }

    static Map<String, List<Integer>> readLocked(RedissonClient client) {
        return client.<Map<String, List<Integer>>>getBucket("locked").get();
    }

    /** All clients read and rewrite one value, so two lock owners would lose a number. */
    static void recordLocked(RedissonClient client, String feature, int number) {
        var lock = client.getLock("lock");
        lock.lock();
        try {
            var numbers = readLocked(client);
            numbers.computeIfAbsent(feature, _ -> new ArrayList<>()).add(number);
            client.getBucket("locked").set(numbers);
        } finally {
            lock.unlock();
        }
    }

    static void consume(RedissonClient worker, Collection<Integer> taken) {
        try {
            while (true) {
                int number = worker.<Integer>getBlockingQueue("queue").take();
                taken.add(number);
                recordLocked(worker, "locked by worker", number);
            }
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    static void main(String[] given) throws Exception {
        var producer = new Producer(given);
        var client = connect(producer.master, producer.master.isEmpty() ? producer.followers : producer.ports);
        var workers = producer.followers.stream().map(port -> connect("", List.of(port))).toList();
        var taken = new ConcurrentLinkedQueue<Integer>();
        var arrived = new HashMap<String, Collection<?>>(Map.of("queue", taken, "locked by worker", List.of()));
        client.getBucket("locked").set(new HashMap<>());
        for (var worker : workers) {
            var heard = new ConcurrentLinkedQueue<Integer>();
            arrived.put("topic" + workers.indexOf(worker), heard);
            worker.getTopic("topic").addListener(Integer.class, (_, number) -> heard.add(number));
            new Thread(() -> consume(worker, taken)).start();
        }
        producer.produce(number -> {
            client.getMap("map").put("field" + number, number);
            client.getBlockingQueue("queue").add(number);
            client.getTopic("topic").publish(number);
            recordLocked(client, "locked by producer", number);
        }, () -> {
            arrived.put("map", workers.get(1).getMap("map").readAllValues());
            arrived.putAll(readLocked(workers.get(1)));
            return arrived;
        });
    }
}
