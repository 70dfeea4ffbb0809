# Runs Sidekiq with immediate and scheduled jobs. ../../../test_java_python_and_ruby_libraries.py has the protocol.

require "io/wait"
require "json"
require_relative "job"

ROUNDS, MASTER, PORTS = ARGV[0].to_i, ARGV[1], ARGV[2..].map(&:to_i)
URLS = PORTS[1..].map { |port| "redis://127.0.0.1:#{port}" }
$acknowledged, $number = [], -1

def send_more(amount)
  amount.times do
    Record.perform_async("immediate", $number += 1)
    Record.perform_in(0.5, "scheduled", $number)
    $acknowledged << $number
  rescue Redis::BaseConnectionError => error
    raise if MASTER.empty?
    warn error.inspect
    sleep 0.05
    retry
  end
end

def wait_for_arrival
  deadline = Time.now + 25
  loop do
    arrived = %w[immediate scheduled].to_h { |name| [name, Sidekiq.redis { _1.lrange(name, 0, -1).map(&:to_i) }] }
    return arrived if arrived.values.all? { ($acknowledged - _1).empty? } || Time.now > deadline
    sleep 0.2
  end
end

URLS.each { |url| spawn({"REDIS_URL" => url}, "sidekiq", "--require", "./job.rb", "--concurrency", "2", out: :err) }
sentinels = PORTS.map { |port| {host: "127.0.0.1", port: port} }
Sidekiq.redis = MASTER.empty? ? {url: URLS[0]} : {url: "redis://#{MASTER}", sentinels: sentinels}

send_more(ROUNDS)
before = wait_for_arrival
# The workers are busy with these numbers during the kill.
send_more(ROUNDS)
puts "working"
$stdout.flush
send_more(1) until $stdin.wait_readable(0)
send_more(ROUNDS)
puts JSON.generate(acknowledged: $acknowledged, before: before, after: wait_for_arrival)
