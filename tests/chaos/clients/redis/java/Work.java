// The workload of ../../redis_clients.py, using Jedis, Lettuce or Redisson.

import java.util.List;
import java.util.function.ToLongFunction;

public class Work {
    static ToLongFunction<String> incrementer(String name, List<String> nodes, String token) {
        if (name.equals("Redisson")) {
            var client = MufakatRedisson.connect(nodes, token);
            // Redisson sends the commands of a lock in batches, which have their own rules for retries.
            return key -> {
                var lock = client.getLock(key + ":lock");
                lock.lock();
                long count = client.getAtomicLong(key).incrementAndGet();
                lock.unlock();
                return count;
            };
        }
        return name.equals("Jedis")
            ? MufakatJedis.connect(nodes, token)::incr
            : MufakatLettuce.connect(nodes, token).sync()::incr;
    }

    static void work(ToLongFunction<String> increment, String name, int worker) {
        while (true) {
            try {
                IO.println("ok " + worker + " " + increment.applyAsLong(name + ":" + worker));
            } catch (RuntimeException error) {
                IO.println("error " + worker + " " + error);
            }
            java.util.concurrent.locks.LockSupport.parkNanos(10_000_000);
        }
    }

    static void main(String[] given) {
        var increment = incrementer(given[0], List.of(given).subList(1, given.length), System.getenv("TOKEN"));
        for (int worker : List.of(0, 1, 2)) {
            new Thread(() -> work(increment, given[0], worker)).start();
        }
    }
}
