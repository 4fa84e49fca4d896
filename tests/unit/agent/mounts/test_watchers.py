"""After an update, the agent resets the access time of changed files, so that file watchers get a
second event.
"""

import os

import pytest

from strongroom.agent.host import linux
from strongroom.agent.mounts.generations import Generations, PlainFile
from strongroom.agent.mounts.watchers import REMINDER_S
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def publish(generations, value):
    values = {"db": value, "unchanged": b"same"}
    files = [PlainFile(t, SecretBytes(v), None, os.getegid(), 0o440) for t, v in values.items()]
    generations.publish(files, b"", os.getegid(), 0o750, link_unchanged=True)


@pytest.mark.parametrize("meanwhile", ["nothing", "dropped", "erased", "restarted"])
def test_file_watchers_get_one_reminder_for_each_changed_file(tmp_path, meanwhile):
    with linux.opened(tmp_path, os.O_RDONLY) as directory:
        generations = Generations(directory)
        publish(generations, b"old")
        with linux.opened(tmp_path / "db", os.O_RDONLY) as old:
            publish(generations, b"new")
            if meanwhile == "dropped":
                generations.drop_superseded()
            elif meanwhile == "erased":
                generations.erase("..1", ["db"])
            elif meanwhile == "restarted":
                generations = Generations(directory)
                generations.adopt()
            files = {"old": old, "new": tmp_path / "db", "unchanged": tmp_path / "unchanged"}

            def reminded_at(now_s):
                for file in files.values():
                    os.utime(file, (2, 1))
                generations.sweep(now_s)
                return {name for name, file in files.items() if os.stat(file).st_atime == 1}  # noqa: PTH116  # also a descriptor

            reminded = [reminded_at(number * REMINDER_S) for number in range(3)]
    assert reminded == [set(), {"old", "new"}, set()]
