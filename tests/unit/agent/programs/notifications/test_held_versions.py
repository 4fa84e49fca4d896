"""The agent knows which versions a program started with, also in templates and after a restart."""

from types import SimpleNamespace

from strongroom.agent.programs.notifications.held_versions import HeldVersions
from strongroom.agent.programs.starts import Start
from strongroom.cluster.protocol.holders import UNKNOWN_VERSION
from strongroom.cluster.protocol.wire import FileSpec, Inserted

START = Start("web", "sh", "fixed", {"URL": "first"}, {})


def look(run_dir, version, stamp, start=START):
    """Return the versions that `start` holds, as an agent that has just started sees them."""
    template = (Inserted("db", "db", version, wipe_on_lease_loss=False, lease_s=None),)
    file = FileSpec(
        "URL", "text", "text", 1, 0, 0, 0, wipe_on_lease_loss=False, config=True, template=template
    )
    versions = HeldVersions(run_dir)
    held = list(versions.list_held(SimpleNamespace(files=[file]), [start], {"URL": stamp}))
    versions.keep_only([start])
    return [key.version for _, key in held]


def test_program_holds_the_version_of_its_start_until_that_returns(tmp_path):
    assert look(tmp_path, 1, "first") == []
    assert look(tmp_path, 2, "second") == [1]
    assert look(tmp_path, 3, "third") == [1]
    assert look(tmp_path, 1, "rolled back") == []


def test_version_is_unknown_if_the_file_changed_before_the_agent_saw_the_program(tmp_path):
    assert look(tmp_path, 2, "second") == [UNKNOWN_VERSION]


def test_program_that_reads_its_files_holds_nothing(tmp_path):
    assert look(tmp_path, 2, "second", START._replace(state="plain")) == []
