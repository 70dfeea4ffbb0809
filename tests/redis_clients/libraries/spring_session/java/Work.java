// Runs Spring Session's indexed repository with its events, and the default RedisTemplate, which has binary keys.

import static org.springframework.session.FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Collectors;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.redis.connection.RedisSentinelConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;
import org.springframework.session.events.SessionCreatedEvent;
import org.springframework.session.events.SessionDeletedEvent;
import org.springframework.session.events.SessionExpiredEvent;

public class Work {
    /** This annotation turns on keyspace notifications with CONFIG SET, and subscribes to them. */
    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession
    public static class Sessions {}

    record Application(
        AnnotationConfigApplicationContext context, FindByIndexNameSessionRepository<Session> sessions,
        RedisTemplate<Object, Object> template
    ) {
        @SuppressWarnings("unchecked")
        static Application start(LettuceConnectionFactory connections) {
            var context = new AnnotationConfigApplicationContext();
            context.registerBean(LettuceConnectionFactory.class, () -> connections);
            context.register(Sessions.class);
            context.refresh();
            var template = new RedisTemplate<Object, Object>();
            template.setConnectionFactory(connections);
            template.afterPropertiesSet();
            return new Application(context, context.getBean(FindByIndexNameSessionRepository.class), template);
        }

        String save(String user, int number, int seconds) {
            var session = sessions.createSession();
            session.setAttribute(PRINCIPAL_NAME_INDEX_NAME, user);
            session.setAttribute(user, number);
            session.setMaxInactiveInterval(Duration.ofSeconds(seconds));
            sessions.save(session);
            return session.getId();
        }

        /** Returns a collection that receives the number of each of the user's sessions that has the event. */
        Collection<Object> listen(Class<? extends AbstractSessionEvent> kind, String user) {
            var numbers = new ConcurrentLinkedQueue<Object>();
            context.addApplicationListener(event -> {
                if (kind.isInstance(event) && kind.cast(event).getSession().getAttribute(user) != null) {
                    numbers.add(kind.cast(event).getSession().getAttribute(user));
                }
            });
            return numbers;
        }
    }

    static LettuceConnectionFactory connect(String port) {
        return new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port));
    }

    static void main(String[] given) throws Exception {
        var producer = new Producer(given);
        var sentinels = producer.ports.stream().map(port -> "127.0.0.1:" + port).collect(Collectors.toSet());
        var writer = Application.start(producer.master.isEmpty()
            ? connect(producer.followers.getFirst())
            : new LettuceConnectionFactory(new RedisSentinelConfiguration(producer.master, sentinels)));
        var readers = producer.followers.stream().map(port -> Application.start(connect(port))).toList();
        var arrived = new HashMap<String, Collection<?>>(Map.of(
            "created", readers.get(1).listen(SessionCreatedEvent.class, "staying"),
            "deleted", readers.get(0).listen(SessionDeletedEvent.class, "leaving"),
            "expired", readers.get(1).listen(SessionExpiredEvent.class, "idle")));
        producer.produce(number -> {
            writer.save("staying", number, 1800);
            writer.save("idle", number, 1);
            writer.sessions.deleteById(writer.save("leaving", number, 1800));
            writer.template.opsForValue().set(number, number);
        }, () -> {
            var sessions = readers.get(1).sessions.findByPrincipalName("staying").values();
            arrived.put("sessions", sessions.stream().map(session -> session.getAttribute("staying")).toList());
            var values = readers.get(1).template.opsForValue().multiGet(List.copyOf(producer.acknowledged));
            arrived.put("template", values.stream().filter(value -> value != null).toList());
            return arrived;
        });
    }
}
