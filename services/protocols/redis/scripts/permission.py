"""Decides who may run or load scripts (`MUFAKAT_CACHE_SCRIPT_ROLES`).

Two nodes check this. The client's node does, so that its setting holds under every leader. The node that runs the
script does too, because the client's node may have another setting.
"""

from ..resp.replies import RedisError
from ..staging.call import RedisCall
from ..table import Arguments, Command

_VARIABLE = "MUFAKAT_CACHE_SCRIPT_ROLES"


def uses_lua(command: Command, arguments: Arguments) -> bool:
    """`SCRIPT LOAD` counts, because Lua compiles the script."""
    return command.runs_script or (command.name == "script" and arguments[1].upper() == b"LOAD")


def may_use_lua(call: RedisCall) -> bool:
    roles = call.context.settings.cache_script_roles
    return bool(roles) if call.token is None else call.token.role in roles


def check_lua(call: RedisCall) -> None:
    """Raises `RedisError` if the client may not run or load scripts."""
    if may_use_lua(call):
        return
    roles, node = call.context.settings.cache_script_roles, call.context.node_id
    if call.token is None or not roles:
        raise RedisError(f"NOPERM Scripts are turned off at {node}; to allow them, list roles in {_VARIABLE}.")
    raise RedisError(f"NOPERM The role `{call.token.role}` may not use scripts at {node}; add it to {_VARIABLE}.")
