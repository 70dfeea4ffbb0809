# The job for work.rb and its Sidekiq processes.

require "sidekiq"

# Sidekiq 6.4 uses calls that redis-rb 4.8 has deprecated.
Redis.silence_deprecations = true
Redis.sadd_returns_boolean = false
# By default, Sidekiq first looks for scheduled jobs after 10 to 15 seconds.
Sidekiq.options[:poll_interval_average] = 0.2

class Record
  include Sidekiq::Worker

  def perform(feature, number)
    Sidekiq.redis { |redis| redis.rpush(feature, number) }
  end
end
