"""Runs a repair of `strongroom status` "on" one of the lab's managers or nodes.

    on NAME COMMAND ...

Repairs are written for an installed cluster, where each manager and agent has its own machine and a
systemd unit. The lab runs all of them on one machine, without units. So `status` and the web page
put this program before such a command, and it does what the command would do on NAME's machine.
"""

import os
import socket
import sys
from contextlib import suppress
from pathlib import Path

from strongroom.cluster.protocol import dev_paths
from strongroom.lab.machine.layout import MANAGERS, NODES, Layout
from strongroom.lab.machine.processes import Processes, pause
from strongroom.lab.runtime.stage import PERIOD_S, READY_TIMEOUT_S
from strongroom.lab.tasks import agent_command
from strongroom.lab.terminal.shell import environment_of

_LOG_LINES = 50


def main(state: str, runtime: str, name: str = "", *command: str) -> int | str:
    """Run `command` for the manager or node `name`, and return an exit code or an error."""
    layout = Layout(None, Path(state), Path(runtime), 0)
    if name not in {*MANAGERS, *NODES}:
        return f"usage: on {{{','.join((*MANAGERS, *NODES))}}} COMMAND"
    unit = "strongroom-manager" if name in MANAGERS else "strongroom-agent"
    match command:
        case ("systemctl", "start" | "restart" as verb, named) if named == unit:
            return _start(layout, name, restarts=verb == "restart")
        case ("journalctl", "-u", named) if named == unit:
            return _replace_process("tail", f"-n{_LOG_LINES}", str(layout.logs / f"{name}.log"))
        case ("strongroom", "status" | "unlock" | "store", *_) if name in MANAGERS:
            words = (word for word in command[1:] if word != "--admin-socket")
            flag = f"--admin-socket={layout.admin_socket(name)}"
            return _replace_process(str(layout.programs / "strongroom"), *words, flag)
        case ("strongroom-agent", "exec" | "doctor", *_) if name in NODES:
            return _run_agent_command(layout, name, *command[1:])
        case _:
            return f"the lab cannot run that command on {name}"


def _start(layout: Layout, name: str, *, restarts: bool) -> int | str:
    """Start a manager or agent as the lab last did, unless it runs; the lab stops it at its end."""
    processes = Processes(layout, environment_of(layout.programs, layout.config, ""))
    if (command := processes.load_command(name)) is None:
        return f"the lab has not started {name} yet"
    if not restarts and processes.is_alive(name):
        return 0
    process = processes.start(name, command)
    path = layout.run_dir(name) / ("admin.sock" if name in MANAGERS else "control.sock")
    for _ in range(round(READY_TIMEOUT_S / PERIOD_S)):
        if not process.is_running:
            break
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(str(path)) == 0:
                return 0
        pause(PERIOD_S)
    return "\n".join([f"{name} did not start:", *process.last_lines()])


def _run_agent_command(layout: Layout, name: str, verb: str, *words: str) -> int:
    program = str(layout.programs / "strongroom-agent")
    if verb == "exec":
        place = "--run-dir", str(layout.run_dir(name))
        return agent_command.main(str(layout.runtime), program, verb, *place, *words)
    # `doctor` asks the agent at the default path, so give it a root that leads to this one.
    root = layout.runtime / f"{name}-root"
    (root / "run").mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):
        (root / "run" / "strongroom-agent").symlink_to(layout.run_dir(name))
    os.environ[dev_paths.VARIABLE] = str(root)
    return _replace_process(program, verb, *words)


def _replace_process(program: str, *words: str) -> int:
    return os.execvp(program, [program, *words])  # noqa: S606  # a fixed choice of programs


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
