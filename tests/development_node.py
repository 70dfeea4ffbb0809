"""The node that `make dev` runs with aiohttp-devtools."""

import os

from aiohttp import web
from aiohttp_devtools.runserver import main, serve

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.app import create_app

# aiohttp-devtools listens on all interfaces, and has no option for the address. This node has no tokens.
main.HOST = serve.HOST = "127.0.0.1"


def app_factory() -> web.Application:
    return create_app(load_settings(os.environ))
