// The workload of ../work.py, using Jedis. See ../test_failover.py for arguments and output.
// Jedis has no locks, so this follows the Redis docs: SET with NX to acquire, and a script to release.

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.params.SetParams;

public class Work {
    static final String RELEASE =
        "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end";

    static final Map<String, Integer> lines = new ConcurrentHashMap<>();
    static final List<double[]> held = new ArrayList<>();
    static volatile boolean isOver = false;

    static double now() {
        return System.nanoTime() / 1e6;
    }

    static void round(RedisSentinelClient client, String key, int number, int lockMs) throws InterruptedException {
        String token = UUID.randomUUID().toString();
        double asked = now();
        while (client.set("lock", token, SetParams.setParams().nx().px(lockMs)) == null) {
            Thread.sleep(20);
            asked = now();
        }
        double taken = now();
        try {
            client.set(key, String.valueOf(number));
            lines.put(key, number);
        } finally {
            synchronized (held) {
                held.add(new double[] {taken, Math.min(now(), asked + lockMs)});
            }
            client.eval(RELEASE, List.of("lock"), List.of(token));
        }
    }

    static void work(RedisSentinelClient client, String worker, int lockMs) {
        for (int number = 0; !isOver; number++) {
            try {
                try {
                    round(client, worker + ":" + number, number, lockMs);
                } catch (JedisException _) {
                    Thread.sleep(50);
                }
            } catch (InterruptedException _) {
                return;
            }
        }
    }

    static void waitFor(int more) throws InterruptedException {
        int wanted = lines.size() + more;
        while (lines.size() < wanted) {
            Thread.sleep(10);
        }
    }

    static void main(String[] given) throws Exception {
        int rounds = Integer.parseInt(given[1]);
        int lockMs = Integer.parseInt(given[2]);
        var sentinels = Arrays.stream(given).skip(3).map(HostAndPort::from).collect(Collectors.toSet());
        var client = RedisSentinelClient.builder().masterName(given[0]).sentinels(sentinels).build();
        List<Thread> workers = new ArrayList<>();
        for (String worker : List.of("worker0", "worker1", "worker2")) {
            workers.add(new Thread(() -> work(client, worker, lockMs)));
        }
        workers.forEach(Thread::start);
        waitFor(rounds);
        IO.println("working");
        System.in.read();
        waitFor(rounds);
        isOver = true;
        for (Thread worker : workers) {
            worker.join();
        }
        String allLines = lines.entrySet().stream()
            .map(line -> "\"" + line.getKey() + "\": " + line.getValue()).collect(Collectors.joining(", "));
        String allHeld = held.stream().map(Arrays::toString).collect(Collectors.joining(", "));
        IO.println("{\"lines\": {" + allLines + "}, \"held\": [" + allHeld + "]}");
        System.exit(0);
    }
}
