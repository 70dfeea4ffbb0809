"""Example service that delivers each accepted webhook at least once, also during deploys and failures of nodes.

    pip install fastapi uvicorn opentelemetry-sdk
    NODES=http://localhost:8001 CUSTOMERS='{"acme": "http://localhost:9000/hook"}' uvicorn webhooks:app --port 8080

Start any number of processes. The API has no authentication, so only your own programs may reach it. They send
`POST /webhooks` with {"id": "<a new UUID>", "customer": "acme", "event": "paid", "data": {"invoice": 42}}.
"""

import asyncio
import json
import logging
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any
from uuid import UUID

import aiohttp
from fastapi import FastAPI, HTTPException
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
from pydantic import BaseModel

import mufakat
from mufakat.opentelemetry import Tracing

#: The URL of each customer. A URL from a request would let its sender reach any server of your network.
CUSTOMERS: dict[str, str] = json.loads(os.environ["CUSTOMERS"])
HOLD_SECONDS_MIN, HOLD_SECONDS_DEFAULT, HOLD_SECONDS_MAX = 1, 30, 3600
HELD_AGE_MAX = timedelta(days=1)


class Webhook(BaseModel, extra="forbid"):
    id: UUID  # A webhook may arrive twice. The customer recognizes that by the id.
    customer: str
    event: str
    data: dict[str, Any]


logging.basicConfig(level=logging.INFO)
traces = TracerProvider()
traces.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter()))  # Use your backend's exporter here.
trace.set_tracer_provider(traces)  # FastAPI (tested with 0.169) then records a span for each request.
mk = mufakat.connect(os.environ.get("NODES", "http://localhost:8001"), middleware=[Tracing()])
webhooks = mk.queue("webhooks", type=Webhook)


def seconds_to_wait(retry_after: str) -> float:
    """Reads a `Retry-After` header, which has seconds or a date."""
    try:
        if retry_after.isdecimal():
            seconds = float(retry_after)
        else:
            date = parsedate_to_datetime(retry_after)
            seconds = (date.replace(tzinfo=date.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    except ValueError, OverflowError:
        seconds = HOLD_SECONDS_DEFAULT
    return min(max(seconds, HOLD_SECONDS_MIN), HOLD_SECONDS_MAX)


@webhooks.worker(concurrency=50, timeout=5)  # Below the drain time of 8 s, so a deploy interrupts no request.
async def deliver(webhook: Webhook) -> None:
    url = CUSTOMERS[webhook.customer]  # A KeyError is retried, because a newer process may know the customer.
    async with aiohttp.request("POST", url, json=webhook.model_dump(mode="json"), allow_redirects=False) as response:
        status, retry_after = response.status, response.headers.get("Retry-After", "")
    if status == 429 or (status == 503 and retry_after):
        if datetime.now(UTC) - mufakat.current_message().sent_at > HELD_AGE_MAX:
            raise mufakat.Reject(f"HTTP {status}, and too old to wait")
        raise mufakat.Hold(seconds_to_wait(retry_after), "group")  # All webhooks of this customer wait.
    if status == 408 or status >= 500:
        raise RuntimeError(f"HTTP {status}")  # Retried for about an hour.
    if status >= 300:
        raise mufakat.Reject(f"HTTP {status}")


async def report_backlog() -> None:
    """Runs in every process, but only the leader reports."""
    while True:
        async with mk.lock("webhooks report", ttl=10).lead() as me:
            logging.info("This process leads.")
            while me.safe():
                try:
                    logging.info("Largest backlogs: %s", await webhooks.largest_groups())
                except mufakat.MufakatError as error:
                    logging.warning("No report: %s", error)
                await me.sleep_or_lost(60)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    stop = asyncio.Event()
    async with mk:
        await webhooks.configure(group_concurrency=3)  # For each customer, in all processes together.
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(mk.run(stop=stop))
                reporting = tasks.create_task(report_backlog())
                yield
                reporting.cancel()  # Another process leads while this one drains.
                stop.set()
        except Exception:
            signal.raise_signal(signal.SIGTERM)  # Otherwise uvicorn would continue without these tasks.
            raise
    traces.shutdown()  # After SIGTERM, uvicorn runs no `atexit` function, so the last spans would be lost.


app = FastAPI(lifespan=lifespan)


@app.post("/webhooks", status_code=202)
async def accept(webhook: Webhook) -> None:
    """Stores the webhook. After a 503 or no response, repeat the request with the same id."""
    if webhook.customer not in CUSTOMERS:
        raise HTTPException(422, "This customer is not in CUSTOMERS.")
    try:
        await webhooks.send(webhook, group=webhook.customer, key=str(webhook.id))
    except (ValueError, mufakat.Refused) as error:
        raise HTTPException(422, str(error)) from error
    except mufakat.MufakatError as error:
        raise HTTPException(503, str(error)) from error
