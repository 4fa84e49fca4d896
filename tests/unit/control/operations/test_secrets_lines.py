"""A rotation whose input has lost a line break retains a value that was stored with one."""

import msgspec
import pytest

from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.api.projects import ProjectDraft
from strongroom.cluster.protocol.errors import QuotaReached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import HookCheck, Revoked
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.operations.rotating import read_value


async def rotate(lab, line, dropped):
    context = lab.context(DEPLOYER)
    return (await lab.secrets.rotate(context, "db", SecretBytes(line), dropped=dropped)).body


@pytest.fixture
async def lab(lab):
    await lab.create_secret("db", b"first\n", team="red")
    return lab


@pytest.mark.parametrize(
    ("line", "dropped"), [(b"first", []), (b"first", ["cr", "lf"]), (b"other", ["lf"])]
)
async def test_other_bytes_than_the_stored_ones_give_the_line_alone(lab, line, dropped):
    assert "nothing_dropped" not in await rotate(lab, line, dropped)
    assert read_value(lab, 2) == line


async def test_revoked_value_is_stored_anew_with_its_line_break(lab):
    secret = lab.view.secret_by_name("db").record
    revoked = msgspec.structs.replace(secret.primary, revoked=Revoked(1.0, HookCheck(True)))
    await lab.write(versions.with_version(secret, revoked))
    assert (await rotate(lab, b"first", ["lf"]))["nothing_dropped"]
    assert read_value(lab, 2) == b"first\n"


async def test_refusal_does_not_tell_whether_the_input_is_the_stored_value(lab):
    draft = ProjectDraft(name="reds", label={"team": "red"}, max_bytes=6)
    await Projects(lab.requests).create(lab.context(), draft)
    messages = set()
    for guess in (b"wrong", b"first"):
        with pytest.raises(QuotaReached) as refused:
            await rotate(lab, guess, ["lf"])
        messages.add(refused.value.message)
    assert len(messages) == 1
