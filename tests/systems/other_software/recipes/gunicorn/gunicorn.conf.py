"""Gunicorn's settings: the test's port, and a record of each orderly stop."""

from pathlib import Path

bind = f"127.0.0.1:{Path('port').read_text()}"


def on_exit(_):
    with Path("stops").open("a") as stops:
        stops.write("stop\n")
