package main

import (
	"bufio"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"
)

// A redisClient is a client of Redis or of a Mufakat node's Redis port. Like a connection pool, it gives each user its
// own socket and does not pipeline.
type redisClient struct {
	address string
	sockets map[int]*redisSocket
}

type redisSocket struct {
	net.Conn
	replies *bufio.Reader
}

func dialRedis(address string) (connection, error) {
	return redisClient{address, map[int]*redisSocket{}}, nil
}

// do sends one command. It fails unless the reply is OK or a value.
func (s *redisSocket) do(words ...string) error {
	request := fmt.Appendf(make([]byte, 0, 256), "*%d\r\n", len(words))
	for _, word := range words {
		request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(word), word)
	}
	s.SetDeadline(time.Now().Add(timeout))
	if _, err := s.Write(request); err != nil {
		return err
	}
	return readReply(s.replies)
}

func readReply(replies *bufio.Reader) error {
	line, err := replies.ReadString('\n')
	if err != nil || line == "+OK\r\n" {
		return err
	}
	size, err := strconv.Atoi(strings.TrimSpace(line[1:]))
	if err != nil || line[0] != '$' {
		return fmt.Errorf("unexpected reply %q", line)
	}
	if size < 0 {
		return errMissing
	}
	_, err = replies.Discard(size + len("\r\n"))
	return err
}

func (c redisClient) prepare(job job, user int) (operation, error) {
	// The other loads can run several operations of one user at the same time.
	if !job.isShared {
		return nil, job.unsupported()
	}
	if c.sockets[user] == nil {
		socket, err := net.DialTimeout("tcp", c.address, timeout)
		if err != nil {
			return nil, err
		}
		c.sockets[user] = &redisSocket{socket, bufio.NewReader(socket)}
	}
	socket := c.sockets[user]
	if job.work == write {
		return func(number int) error { return socket.do("SET", job.key(user, number), job.value) }, nil
	}
	return func(number int) error { return socket.do("GET", job.key(user, number)) }, nil
}
