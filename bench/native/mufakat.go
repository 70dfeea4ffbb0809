package main

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/gorilla/websocket"
)

// A node rejects frames above 1 MiB.
const frameBytesMax = 512 << 10

// A stream is a WebSocket to one Mufakat node (docs/reference/http-api.md). Waiting requests share a frame.
type stream struct {
	socket   *websocket.Conn
	requests chan []byte
	// Closed when the connection fails, after failure is set.
	failed  chan struct{}
	failure error

	mutex   sync.Mutex
	lastID  int
	pending map[int]chan response
}

type response struct {
	status int
	body   struct {
		OK      bool   `json:"ok"`
		Hit     bool   `json:"hit"`
		Reason  string `json:"reason"`
		Message string `json:"msg_id"`
		Receipt string `json:"receipt"`
	}
}

func dialMufakat(address string) (connection, error) {
	dialer := websocket.Dialer{HandshakeTimeout: timeout, ReadBufferSize: 64 << 10, WriteBufferSize: 64 << 10}
	socket, _, err := dialer.Dial("ws://"+address+"/stream", nil)
	if err != nil {
		return nil, err
	}
	s := &stream{
		socket: socket, requests: make(chan []byte, 4096), failed: make(chan struct{}),
		pending: map[int]chan response{},
	}
	go s.sendFrames()
	go func() {
		s.failure = s.receiveFrames()
		close(s.failed)
	}()
	return s, nil
}

func (s *stream) sendFrames() {
	var frame []byte
	for request := range s.requests {
		frame = append(append(frame[:0], '['), request...)
		for len(s.requests) > 0 && len(frame) < frameBytesMax {
			frame = append(append(frame, ','), <-s.requests...)
		}
		frame = append(frame, ']')
		if s.socket.WriteMessage(websocket.TextMessage, frame) != nil {
			// The reader then fails too, and reports the error.
			s.socket.Close()
		}
	}
}

func (s *stream) receiveFrames() error {
	for {
		// A silent node must not make the users wait for ever.
		s.socket.SetReadDeadline(time.Now().Add(2 * timeout))
		var rows []row
		_, frame, err := s.socket.ReadMessage()
		if err == nil {
			err = json.Unmarshal(frame, &rows)
		}
		if err != nil {
			return err
		}
		s.mutex.Lock()
		for _, row := range rows {
			if waiting, ok := s.pending[row.id]; ok {
				delete(s.pending, row.id)
				waiting <- row.response
			}
		}
		s.mutex.Unlock()
	}
}

// A row is [id, status, body].
type row struct {
	id int
	response
}

func (r *row) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(data, &[3]any{&r.id, &r.status, &r.body})
}

// call sends one request, whose body is JSON with the given format. It fails unless the node did what was asked.
func (s *stream) call(name, format string, arguments ...any) (response, error) {
	waiting := make(chan response, 1)
	s.mutex.Lock()
	s.lastID++
	id := s.lastID
	s.pending[id] = waiting
	s.mutex.Unlock()

	request := fmt.Appendf(make([]byte, 0, 256), `[%d,"%s",`, id, name)
	request = fmt.Appendf(request, format, arguments...)
	s.requests <- fmt.Appendf(request, `,{"timeout_ms":%d}]`, timeout.Milliseconds())
	select {
	case <-s.failed:
		return response{}, s.failure
	case answer := <-waiting:
		if answer.status != 200 || !(answer.body.OK || answer.body.Hit) {
			return answer, fmt.Errorf("%s: status %d, reason %q", name, answer.status, answer.body.Reason)
		}
		return answer, nil
	}
}

func (s *stream) do(name, format string, arguments ...any) error {
	_, err := s.call(name, format, arguments...)
	return err
}

func (s *stream) prepare(job job, user int) (operation, error) {
	push := func(int) error {
		return s.do("queue.push", `{"queue":"%s","payload":"%s"}`, job.run, job.value)
	}
	switch job.work {
	case write:
		return func(number int) error {
			return s.do("cache.put", `{"key":"%s","val":"%s"}`, job.key(user, number), job.value)
		}, nil
	case read:
		return func(number int) error {
			found, err := s.call("cache.get", `{"key":"%s"}`, job.key(user, number))
			if found.status == 200 && !found.body.Hit {
				return errMissing
			}
			return err
		}, nil
	case lockCycle, contendedLock:
		holder := fmt.Sprintf(`"key":"%s","client_id":"user%d"`, job.lock(user), user)
		return func(int) error {
			if err := s.do("lock.acquire", `{%s,"ttl":60,"wait":20}`, holder); err != nil {
				return err
			}
			return s.do("lock.release", `{%s}`, holder)
		}, nil
	case send:
		return push, nil
	case queueCycle:
		return func(number int) error {
			if err := push(number); err != nil {
				return err
			}
			taken, err := s.call("queue.deq", `{"queue":"%s","wait":5}`, job.run)
			if err != nil {
				return err
			}
			return s.do("queue.ack", `{"msg_id":"%s","receipt":"%s"}`, taken.body.Message, taken.body.Receipt)
		}, nil
	}
	return nil, job.unsupported()
}
