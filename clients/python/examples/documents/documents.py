"""Example service that scans the pages of a document in parallel, merges them, and shows the progress.

    python documents.py web       accepts uploads, and shows their progress and result
    python documents.py worker    splits, scans and merges (start several)

    curl -X PUT localhost:8080/documents/report --data-binary $'first page\\fsecond page'
    curl localhost:8080/documents/report

The service has no database. Any process may crash at any time, and each document is still merged once.
"""

import asyncio
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from aiohttp import web

import mufakat

DAY = 86_400


@dataclass
class Document:
    name: str
    text: str


mk = mufakat.connect(os.environ.get("NODES", "http://localhost:8000"))
uploads = mk.queue("documents.uploads", type=Document)
scans = mk.queue("documents.scans", type=str)
merges = mk.queue("documents.merges", type=str)


# Workers


@uploads.worker
async def split(document: Document) -> str:
    async with mk.batch(then=merges.draft(document.name)) as batch:
        await batch.send_many(scans, document.text.split("\f"))
    return batch.name


@scans.worker
async def scan(page: str) -> str:
    if not page.strip():
        raise mufakat.Reject("the page is blank")
    await asyncio.sleep(1)  # A real service would recognize the text here.
    return page.upper()


@merges.worker
async def merge(name: str) -> str:
    return "\n".join([f"# {name}", *[page async for page in mk.current_batch().results(type=str)]])


# Web server


async def upload(request: web.Request) -> web.Response:
    """The client chooses the name, so it can repeat an upload without a response."""
    name = request.match_info["name"]
    await uploads.submit(Document(name, await request.text()), dedup_id=name, dedup="kept", keep=DAY)
    return web.json_response({"accepted": name}, status=202)


async def progress_of(job: mufakat.Job) -> dict[str, Any]:
    if not (await job.status()).has_ended:
        return {"state": "splitting"}
    batch = mk.get_batch(await job.result(type=str))
    status = await batch.status()
    if status.state == "failed":
        return {"state": "failed", "errors": [page.failure async for page in batch.members(only="failed")]}
    if not status.has_ended:
        return {"state": "scanning", "pages": status.members, "done": status.done}
    (merging,) = await batch.finals()
    if not (await merging.status()).has_ended:
        return {"state": "merging"}
    return {"state": "done", "text": await merging.result(type=str)}


async def show(request: web.Request) -> web.Response:
    if (job := await uploads.find_job(request.match_info["name"])) is None:
        raise web.HTTPNotFound(text="No document has this name. A document is kept for a day.")
    try:
        return web.json_response(await progress_of(job))
    except mufakat.JobFailed as error:
        return web.json_response({"state": "failed", "errors": [error.failure or error.state]})


def service() -> web.Application:
    app = web.Application()
    app.add_routes([web.put("/documents/{name}", upload), web.get("/documents/{name}", show)])
    app.on_cleanup.append(lambda _: mk.close())
    return app


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):  # Run until Ctrl-C.
        match sys.argv[1]:
            case "web":
                web.run_app(service(), host="localhost", port=int(os.environ.get("PORT", 8080)))
            case "worker":
                asyncio.run(mk.run())
