"""Turns authentication on in the fake cluster of the Redis tests."""

from dataclasses import replace

from mufakat_server.common.settings.tokens import Token, Tokens

ADMIN, CLIENT, READER = "secret-of-admin", "secret-of-client", "secret-of-reader"
#: These two may use only keys that begin with `own:`.
LIMITED, LIMITED_ADMIN = "secret-of-shop", "secret-of-owner"
#: This one may use only keys that begin with `other:`.
OTHER = "secret-of-neighbor"

_TOKENS = (
    Token("admin", ADMIN, "admin"),
    Token("client", CLIENT, "client"),
    Token("reader", READER, "reader"),
    Token("client", LIMITED, "shop", ("own:",)),
    Token("admin", LIMITED_ADMIN, "owner", ("own:",)),
    Token("client", OTHER, "neighbor", ("other:",)),
)


def require_tokens(redis):
    for context in redis.cluster.hosts.values():
        context.settings, context.tokens = replace(context.settings, auth_tokens=_TOKENS), Tokens(_TOKENS)


async def connect_as(redis, token):
    client = await redis.connect()
    assert await client("auth", token) == "OK"
    return client
