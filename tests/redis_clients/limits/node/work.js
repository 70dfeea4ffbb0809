// Runs rate-limit-redis and rate-limiter-flexible for ../../test_failover.py. The program exits if any call fails.
const { rateLimit } = require("express-rate-limit");
const Redis = require("ioredis");
const { RedisStore } = require("rate-limit-redis");
const { RateLimiterRedis } = require("rate-limiter-flexible");

const [limit, rounds, ...addresses] = process.argv.slice(2);
const HOUR_SECONDS = 3600;
const allowed = {};
let isOver = false;

// For each library, a function that checks whether a call is allowed.
const LIMITERS = {
  "rate-limit-redis": (client) => {
    const middleware = rateLimit({
      limit: Number(limit),
      windowMs: HOUR_SECONDS * 1000,
      store: new RedisStore({ sendCommand: (...words) => client.call(...words) }),
      keyGenerator: (request) => request.key,
      handler: (request, response, next) => next("refused"),
      legacyHeaders: false,
    });
    return async (key) => {
      const said = await new Promise((resolve) => middleware({ key }, {}, resolve));
      if (said instanceof Error) throw said;
      return said !== "refused";
    };
  },
  "rate-limiter-flexible": (client) => {
    const limiter = new RateLimiterRedis({ storeClient: client, points: Number(limit), duration: HOUR_SECONDS });
    return async (key) => {
      try {
        await limiter.consume(key);
        return true;
      } catch (refusal) {
        if (refusal instanceof Error) throw refusal;
        return false;
      }
    };
  },
};

async function work(library, address) {
  const [host, port] = address.split(":");
  // Disable retries, so that no error is hidden.
  const client = new Redis({ host, port, retryStrategy: null, maxRetriesPerRequest: 0 });
  const isAllowed = LIMITERS[library](client);
  for (let round = 0; !isOver; round++) {
    const key = `${library}:${round}`;
    allowed[key] ??= 0;
    while (await isAllowed(key)) allowed[key]++;
  }
}

async function done(more) {
  const wanted = Object.keys(allowed).length + more;
  while (Object.keys(allowed).length < wanted) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

async function main() {
  const workers = Object.keys(LIMITERS).flatMap((library) => addresses.map((address) => work(library, address)));
  await done(Number(rounds));
  console.log("working");
  await new Promise((resolve) => process.stdin.once("data", resolve));
  await done(Number(rounds));
  isOver = true;
  await Promise.all(workers);
  console.log(JSON.stringify({ allowed }));
  process.exit();
}

main();
