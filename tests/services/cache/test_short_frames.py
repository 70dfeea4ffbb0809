"""Tests the requests that a stream starts as soon as their frames are parsed."""

import asyncio
from random import Random


async def test_short_frames_run_once_and_in_order_however_their_bytes_arrive(cluster):
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    socket, random, data = await cluster.clients["node1"].ws_connect("/stream"), Random(1), b""
    await socket.receive()
    for number in range(1, 201):
        operation, key = (b"get", b"k") if number % 2 else (b"incr", b"n")
        frame = b'[[%d, "cache.%b", {"key": "%b"}]]' % (number, operation, key)
        data += bytes((0x81, 0x80 | len(frame), 0, 0, 0, 0)) + frame + random.choice((b"", b"\x89\x80\0\0\0\0"))

    while data:
        socket._writer.transport.write(data[: (size := random.randrange(1, 90))])
        data = data[size:]
        for _ in range(random.randrange(4)):
            await asyncio.sleep(0)
    answers = []
    while len(answers) < 200:
        answers += await socket.receive_json()

    expected = [(number, 1 if number % 2 else number // 2) for number in range(1, 201)]
    assert sorted((number, body.get("val") or body["value"]) for number, _, body in answers) == expected
