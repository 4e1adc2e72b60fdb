"""A counter that all the workers of a web server share, with no database server.

gunicorn --workers 4 visit_counter:app
flask --app visit_counter run --debug
uvicorn --workers 4 visit_counter:asgi_app
uwsgi --http-socket :8000 --master --processes 4 --enable-threads -w visit_counter:app
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from flask import Flask

import revstore
from revstore.codecs import Json

store = revstore.open("visits", shared="process", profile="cache", codec=Json(int))


def count_visit() -> dict[str, int]:
    """Add one to the counter; try again if another worker was faster."""
    while True:
        current = store.get("count")
        count = current.value + 1 if current else 1
        revision = current.mod_revision if current else 0
        if store.replace("count", count, if_revision=revision):
            return {"count": count}


app = Flask(__name__)
app.post("/visits")(count_visit)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    """Close the store, because uvicorn ends a worker without its exit handlers."""
    with store:
        yield


asgi_app = FastAPI(lifespan=lifespan)
asgi_app.post("/visits")(count_visit)
