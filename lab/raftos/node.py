"""Runs one raftos node, which reads commands and writes responses as JSON lines.

    node.py --listen HOST:PORT --peer HOST:PORT ... --directory DIR --heartbeat SECONDS [--repaired]

The commands are `set`, `get` and `state`, as in {"id": 1, "do": "set", "name": "k", "value": "v"}.
They run concurrently, and each response carries its command's id. A command that raftos never
finishes gets no response. The program runs in the raftos venv, and exits at the end of its input.

raftos has a bug: a node forgets to count itself in the cluster's size. Two of four nodes then pass
for a majority, so both halves of a split cluster accept writes. `--repaired` corrects the count, to
prove that it is the cause.
"""

import argparse
import asyncio
import json
import sys
from typing import Any

import raftos  # type: ignore[import-not-found]  # in its own venv alone
import raftos.serializers  # type: ignore[import-not-found]  # as above
import raftos.server  # type: ignore[import-not-found]  # as above
import shim  # type: ignore[import-not-found]  # beside this file


def write_message(message: dict[str, Any]) -> None:
    """Write a message to standard output as one JSON line."""
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def state() -> dict[str, Any]:
    """Return this raftos node's Raft role, term and log length."""
    own = raftos.server.Node.nodes[0].state
    return {"role": type(own.state).__name__, "term": own.storage.term, "log": len(own.log)}


def is_majority(self: Any, count: int) -> bool:  # noqa: ANN401  # raftos' state
    """Return whether `count` nodes are more than half of the cluster.

    With `--repaired`, this function replaces a method of raftos, which is why it takes `self`. The
    original method forgets the local node when it computes the cluster's size.
    """
    others: int = self.server.cluster_count
    return count > (others + 1) // 2


async def run_command(command: dict[str, Any]) -> None:
    """Run a command through raftos's documented interface, and write the response."""
    try:
        match command["do"]:
            case "set":
                await raftos.Replicated(command["name"]).set(command["value"])
                result: Any = True
            case "get":
                result = await raftos.Replicated(command["name"]).get()
            case _:
                result = state()
    except Exception as error:  # noqa: BLE001  # every error of the library is reported
        write_message({"id": command["id"], "error": f"{type(error).__name__}: {error}"})
    else:
        write_message({"id": command["id"], "answer": result})


async def main(arguments: argparse.Namespace) -> None:
    """Run a raftos node, and execute commands from standard input until end of file."""
    loop = asyncio.get_running_loop()
    await raftos.register(arguments.listen, cluster=[arguments.listen, *arguments.peer])
    write_message({"listening": arguments.listen})
    reader = asyncio.StreamReader(limit=1 << 20)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    running = set()
    while line := await reader.readline():
        task = asyncio.create_task(run_command(json.loads(line)))
        running.add(task)
        task.add_done_callback(running.discard)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--listen", required=True)
    parser.add_argument("--peer", action="append", default=[])
    parser.add_argument("--directory", required=True)
    parser.add_argument("--heartbeat", type=float, required=True)
    parser.add_argument("--repaired", action="store_true")
    given = parser.parse_args()
    shim.apply()
    if given.repaired:
        raftos.State.is_majority = is_majority
    raftos.configure(
        {
            "log_path": given.directory,
            "heartbeat_interval": given.heartbeat,
            # The msgpack serializer can write a newline byte, which corrupts the line-based log.
            "serializer": raftos.serializers.JSONSerializer,
        }
    )
    asyncio.run(main(given))
