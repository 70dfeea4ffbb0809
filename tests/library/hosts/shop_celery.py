"""The shop for Celery, which also uses the cluster as its broker."""

import os

import shop
from celery import Celery

import mufakat.celery  # noqa: F401  # registers mufakat://

app = Celery("shop", broker=f"mufakat://{os.environ['SHOP_NODES'].replace('http://', '')}//", backend="rpc://")
order = app.task(shop.order, name="order")
