"""Sends rounds of concurrent orders to the shop until the file `closed` exists. Checks each price."""

import multiprocessing
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

ROUND = 8


def run(order_all) -> None:
    for first in count(0, ROUND):
        numbers = range(first, first + ROUND)
        assert [*order_all(numbers)] == [100 + each % 3 for each in numbers]
        Path("ordered.new").write_text(str(first + ROUND))
        Path("ordered.new").replace("ordered")
        if Path("closed").exists():
            break
    print("closed", flush=True)
    # The pool of `multiprocessing` must stay until its workers have shipped everything.
    multiprocessing.Event().wait()


def over_http(number: int) -> int:
    with build_opener(ProxyHandler({})).open(f"{sys.argv[1]}/{number}") as response:
        return int(response.read())


if __name__ == "__main__":
    if sys.argv[1] == "celery":
        from shop_celery import order

        run(lambda numbers: [each.get(timeout=60) for each in [*map(order.delay, numbers)]])
    elif sys.argv[1] in ("fork", "spawn"):
        from shop import order

        with multiprocessing.get_context(sys.argv[1]).Pool(2) as processes:
            run(lambda numbers: processes.map(order, numbers, chunksize=1))
    else:
        with ThreadPoolExecutor(ROUND) as threads:
            run(lambda numbers: threads.map(over_http, numbers))
