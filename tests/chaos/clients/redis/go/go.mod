module counters

go 1.27

require github.com/redis/go-redis/v9 v9.24.1
