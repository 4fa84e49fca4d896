"""The board of a class: rows of students, columns of tasks. A table, or a page for the room.

The page takes result lines from anybody who reaches it: a line proves itself. It has no login, and
shows the students' names to everybody there.
"""

import socket
from contextlib import suppress
from pathlib import Path
from typing import TextIO
from urllib.parse import parse_qs

import uvicorn
from jinja2 import Environment, FileSystemLoader
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from strongroom.cluster import ui
from strongroom.cluster.ui.guard import HEADERS
from strongroom.lab.shell import LabError
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.tasks.results import Class

BODY_LIMIT = 2000
_CONNECTIONS = 200
_STYLE = Path(ui.__file__).parent / "static"


def write(group: Class, out: TextIO) -> None:
    """Write the board as a table; the columns are numbered, and a legend names their tasks."""
    width = max((len(name) for name in group.students), default=0)
    numbers = " ".join(f"{number:>2}" for number in range(1, len(TASKS) + 1))
    out.write(f"{'':<{width}}  {numbers}\n")
    for name in group.students:
        solved = group.solved.get(name, {})
        marks = " ".join(" x" if task.name in solved else " ." for task in TASKS)
        out.write(f"{name:<{width}}  {marks}  {len(solved)}\n")
    out.write("\n")
    out.writelines(f"{number:>2}  {task.name}\n" for number, task in enumerate(TASKS, 1))


def application(file: Path) -> Starlette:
    """Return the page of the class in a file."""
    templates = Environment(
        loader=FileSystemLoader(Path(__file__).parent / "templates"), autoescape=True
    )

    def board(_request: Request) -> Response:
        html = templates.get_template("board.html").render(group=Class.load(file), tasks=TASKS)
        return HTMLResponse(html, headers=HEADERS)

    async def hand_in(request: Request) -> Response:
        told, status = "", 200
        if request.method == "POST":
            told, status = _accept(file, await _line(request))
        html = templates.get_template("hand_in.html").render(told=told)
        return HTMLResponse(html, status, HEADERS)

    return Starlette(
        routes=[
            Route("/", board),
            Route("/hand-in", hand_in, methods=["GET", "POST"]),
            Mount("/static", StaticFiles(directory=_STYLE)),
        ]
    )


async def _line(request: Request) -> str:
    """Return the result line of a form, or what there is of it."""
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > BODY_LIMIT:
            return ""
    return parse_qs(body.decode(errors="replace")).get("line", [""])[0]


def _accept(file: Path, line: str) -> tuple[str, int]:
    # Loaded, changed and written without a pause in between: no other request comes in.
    group = Class.load(file)
    try:
        name, task = group.accept(line)
    except LabError as error:
        return f"Not recorded: {error}.", 400
    group.save(file)
    return f"Recorded: {name} solved {task}.", 200


def serve(file: Path, address: str, port: int, out: TextIO) -> None:
    """Serve the page until Ctrl-C; raise LabError if it cannot listen there."""
    Class.load(file)
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        listener = socket.create_server((address, port), family=family)
    except OSError as error:
        raise LabError(
            f"port {port} of {address} cannot be used ({error.strerror}); choose another one with "
            "--listen and --listen-port"
        ) from None
    with listener, suppress(KeyboardInterrupt):
        taken = listener.getsockname()[1]
        host = f"[{address}]" if ":" in address else address
        out.write(f"The board is at http://{host}:{taken}/ until Ctrl-C\n")
        out.flush()
        config = uvicorn.Config(
            application(file),
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            limit_concurrency=_CONNECTIONS,
            timeout_graceful_shutdown=1,
        )
        uvicorn.Server(config).run([listener])
