"""The shop for uvicorn. FastAPI enters and exits the dependency in different threads of its pool."""

from typing import Annotated

from fastapi import Depends, FastAPI
from shop import finish, sell, stock

app = FastAPI()


def locked():
    with stock as held:
        yield held


@app.get("/{number}")
def order(number: int, held: Annotated[object, Depends(locked)]) -> int:
    sell(number)
    held.ensure_held()
    return finish(number)
