"""Writes and reads through a client with three addresses. `glide_client` comes from the docs."""

import json

from glide_client import client

read = []
for number in range(20):
    if number == 10:
        print("working", flush=True)
        input()
    client.set("number", str(number))
    read.append(int(client.get("number")))
print(json.dumps([read]))
