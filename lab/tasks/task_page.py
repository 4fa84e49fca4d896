"""Serves the running exercise's web page: its text, hints, a Check button and a cluster diagram.

    task_page STATE RUNTIME PORT

The server is `strongroom ui --edit` with one additional page. Like that command, it prints a
one-time URL. If the exercise has no cluster, a list of the third party's API keys replaces the
diagram.
"""

import os
import sys
from argparse import Namespace
from contextlib import suppress
from pathlib import Path

from starlette.requests import Request
from starlette.responses import FileResponse, RedirectResponse, Response
from starlette.routing import Route

from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.features.ui import command as ui
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.pages import Pages, Query, Shown
from strongroom.cluster.features.ui.picture import picture
from strongroom.cluster.features.ui.server import Addition, Server
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.lab.machine.installation import PLACE_FLAGS, adapt_commands, find_checkout
from strongroom.lab.machine.layout import Layout
from strongroom.lab.tasks import learner, provider
from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.results import Student

PATH = "/task"
_PAUSE_S = 1.0
_HERE = Path(__file__).parent


class TaskPage:
    """The request handlers for the running exercise's page and its buttons."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def routes(self, pages: Pages) -> list[Route]:
        """Return the routes for the page, its buttons and its static files."""
        shown = Shown(
            PATH,
            "task.html",
            self._view,
            "Exercise",
            pause_s=_PAUSE_S,
            without_cluster=self._describe,
        )
        # The picture remembers the managers and nodes, and shows them while no manager responds.
        pages.draw(Shown(PATH, "picture.html", picture), {})
        return [
            pages.add_view(shown, _HERE / "templates"),
            Route(f"{PATH}/hints/{{number:int}}", self._take_hint, methods=["POST"]),
            Route(f"{PATH}/{{button}}", self._handle_button, methods=["POST"]),
            *(
                Route(f"/static/{name}", FileResponse(_HERE / "static" / name))
                for name in ("task.css", "task.js")
            ),
        ]

    def _view(self, client: PageClient, commands: Commands, query: Query) -> dict[str, object]:
        # The picture can take seconds; what the learner did meanwhile is read after it.
        return picture(client, commands, query) | self._describe("")

    def _describe(self, no_picture: str) -> dict[str, object]:
        memory = Memory.load(self._layout)
        task = task_named(memory.task)
        student = Student.load(Path(memory.student)) if memory.student else None
        values: dict[str, object] = {
            "task": task,
            "debrief": load_debrief(task.name),
            "memory": memory,
            "in_words": _format_text,
            "no_picture": no_picture,
            "student": student,
            "has_board": learner.find_membership(memory) is not None,
            "may_read_solution": learner.may_read_solution(memory),
        }
        if not task.managers:
            values["navigation"] = []
            with suppress(OSError):  # not every task has a third party
                values["credentials"] = provider.list_credentials(self._layout)
        return values

    def _take_hint(self, request: Request) -> Response:
        learner.take_hint(self._layout, request.path_params["number"])
        return Response(status_code=204)

    def _handle_button(self, request: Request) -> Response:
        match request.path_params["button"]:
            case "check":
                learner.check(self._layout)
            case "solution":
                learner.take_solution(self._layout)
            case "help" | "no-help" as button:
                learner.ask_for_help(self._layout, wanted=button == "help")
            case _:
                return Response(status_code=404)
        return RedirectResponse(f"{PATH}#verdict", 303)


def _format_text(text: str) -> str:
    return adapt_commands(" ".join(text.split()))


def main(state: str, runtime: str, port: str) -> None:
    """Serve the exercise's web page until the process is stopped."""
    # Use the learner's current context, as `check` does.
    os.environ.pop("STRONGROOM_CONTEXT", None)
    layout = Layout(find_checkout(), Path(state), Path(runtime), int(port))
    PLACE_FLAGS.set(layout.format_flags())
    page = TaskPage(layout)
    parser = Parser(prog="strongroom ui")
    ui.add_commands(parser)
    args = parser.parse_args(["--edit"], Namespace(context=None, verbose=False))
    try:
        args.listen, args.port = ui.default_place(os.environ)
        server = Server(args, is_default_port=True, addition=Addition(PATH, page.routes))
    except ClusterError as error:
        sys.exit(str(error))
    print(server.address, flush=True)
    server.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
