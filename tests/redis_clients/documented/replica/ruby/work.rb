# Writes at the master and reads at a replica, before and after a node dies. `sentinels.rb` comes from the docs.
require "json"
require_relative "sentinels"

read = [[], []]
20.times do |number|
  if number == 10
    puts "working"
    $stdout.flush
    $stdin.gets
  end
  MASTER.call("SET", "number", number)
  [MASTER, REPLICA].zip(read) { |client, numbers| numbers << client.call("GET", "number").to_i }
end
puts JSON.generate(read)
