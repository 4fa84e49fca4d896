"""The rules of `hook add` and `hook rm`. No database is contacted; see `test_stored_hooks.py`."""

import asyncio

import msgspec
import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations.hooks import HookChecks
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.policy import ADMIN as ADMINS
from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules import stored_hooks
from strongroom.cluster.dispatcher.lost_reports import Report
from strongroom.cluster.features.hook_programs.manager import read_database_hook
from strongroom.cluster.features.hook_programs.server import PORTS
from strongroom.cluster.features.hook_programs.storing import HookStoring
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.stored_hooks import HookDraft
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    OpenFailed,
    PermissionDenied,
)
from strongroom.cluster.store.records.hooks import HookRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import LostVersion
from strongroom.cluster.store.records.secrets import OwedRevocation
from tests.harness.servers.database import write_hook_config
from tests.harness.servers.hook_endpoint import Authority
from tests.unit.control.fixtures import lab, rotating, stores
from tests.unit.control.lab import ADMIN

__all__ = ["lab", "rotating", "stores"]

FIELDS = {"type": "redis", "address": "::1", "user": "hook", "account": "web", "secret": "db"}


class Site:
    def __init__(self, lab, directory):
        self.lab = lab
        self.hooks = Hooks(directory, 1, read_database_hook, stored_hooks.StoredHooks(lab.view))
        (manager,) = lab.view.managers
        self.lost = []
        self.storing = HookStoring(
            lab.requests, self.hooks, lab.entropy, manager, None, self.lost.copy
        )
        self.scheduled = Scheduled(lab.requests, lab.entropy, self.hooks)

    async def add(self, name="db", files=None, principal=LOCAL_ROOT, **changed):
        files = {"password_file": b"c4n4ry\n"} if files is None else files
        fields = {**FIELDS, "password_file": "-", **changed}
        draft = HookDraft(fields=fields, files=files, untested=True)
        await self.storing.add(self.lab.context(principal), name, body=draft)

    async def remove(self):
        await self.storing.remove(self.lab.context(LOCAL_ROOT), "db")

    async def attach(self):
        draft = ScheduleDraft(generator="password", hook="db")
        await self.scheduled.set_schedule(self.lab.context(), "db", draft)

    async def expose(self):
        hook = self.lab.view.hooks["db"].record
        await self.lab.write(msgspec.structs.replace(hook, is_exposed=True))


@pytest.fixture
async def site(lab, tmp_path):
    await lab.create_secret("db", b"first")
    (tmp_path / "hooks").mkdir(0o755)
    return Site(lab, tmp_path / "hooks")


@pytest.mark.threat("T-246")
@pytest.mark.control("T-246", without="cluster/control/policy.py::Action")
async def test_admin_cannot_point_a_hook_at_their_own_server(site, monkeypatch):
    with pytest.raises(PermissionDenied):
        await site.add(principal=ADMIN)
    assert not site.lab.view.hooks
    monkeypatch.setattr(Action.HOOK_ADD, "allowed_for", (ADMINS,))
    await site.add(principal=ADMIN)
    assert site.hooks.find_secret("db") == "db"


@pytest.mark.threat("T-246")
async def test_manager_opens_no_path_of_a_stored_description(site, tmp_path):
    (tmp_path / "other").write_text("on the disk")
    (tmp_path / "other").chmod(0o600)
    with pytest.raises(InvalidRequest, match="content of each file"):
        await site.add(files={}, password_file=str(tmp_path / "other"))
    with pytest.raises(InvalidRequest, match="content of each file"):
        await site.add(ca_file=str(Authority().write(tmp_path)))
    await site.add(password_file=str(tmp_path / "other"))
    assert site.hooks.find("db").read_password() == "c4n4ry"


@pytest.mark.threat("T-246")
async def test_list_of_hooks_shows_no_password_even_if_it_was_written_as_the_files_name(site):
    await site.add(password_file="c4n4ry")
    listed = HookChecks(site.lab.requests, site.lab.entropy, site.hooks).list_hooks(ADMIN)
    assert listed["hooks"][0]["stored"]["account"] == "web"
    assert "c4n4ry" not in repr(listed)


async def test_draft_for_another_manager_opens_only_under_its_own_name(site):
    await site.add()
    store, hook = site.lab.store, site.lab.view.hooks["db"].record
    sealed = store.seal_draft(hook)
    assert b"c4n4ry" not in sealed
    assert store.open_draft(Kind.HOOK, "db", sealed) == hook
    with pytest.raises(OpenFailed):
        store.open_draft(Kind.HOOK, "other", sealed)


async def test_stored_password_is_kept_for_the_hook_and_for_the_same_login(site):
    keep = {"files": {}, "password_file": "(stored)"}
    await site.add()
    await site.add("second", account="shop", secret="shop", **keep)
    await site.add(address="127.0.0.1", **keep)
    assert {site.hooks.find(name).read_password() for name in ("db", "second")} == {"c4n4ry"}
    for changed in ({"address": "127.0.0.2"}, {"user": "other"}):
        with pytest.raises(InvalidRequest, match="no password_file is stored"):
            await site.add("third", **keep, **changed)


@pytest.mark.parametrize("kind", ["redis", "mariadb", "postgresql-one-role"])
async def test_second_secret_for_the_same_account_is_refused(site, kind):
    await site.add(type=kind)
    for address in ("::1", "LocalHost", f"127.0.0.1:{PORTS[kind]}"):
        with pytest.raises(Conflict, match="hook 'db' already changes"):
            await site.add("copy", type=kind, secret="other", address=address, ca_file="")
    await site.add("elsewhere", type=kind, secret="other", address="127.0.0.1:1")
    await site.add("renamed", type=kind)
    await site.add("roles", type="postgresql", secret="other")


async def test_stored_hooks_are_listed_although_the_hook_directory_does_not_exist(lab, tmp_path):
    site = Site(lab, tmp_path / "missing")
    await site.add()
    assert site.hooks.listed() == [("db", "redis", "")]


async def test_hook_that_can_revoke_the_role_of_a_lost_version_is_not_removed(site):
    await site.add(type="postgresql")
    secret = site.lab.view.secret_by_name("db")
    site.lost.append(Report(None, LostVersion(secret.record.id, 2, "db", is_dropped=True)))
    with pytest.raises(Conflict, match="backup lost"):
        await site.remove()
    (refusal,) = site.lab.requests.refusals.take()
    assert (refusal.action, refusal.objects) == ("hook.remove", ("hook/db",))
    site.lost.clear()
    await site.remove()


async def test_swapped_certificate_and_key_are_named(site, tmp_path):
    await site.add()
    authority = Authority()
    chain, key = authority.issue(tmp_path, "client", server=False)
    paths = {"ca_file": authority.write(tmp_path), "certificate_file": key, "key_file": chain}
    files = {field: path.read_bytes() for field, path in paths.items()}
    with pytest.raises(InvalidRequest, match="certificate_file has no certificate"):
        await site.add(files=files, password_file="(stored)", **dict.fromkeys(files, "file"))


@pytest.mark.parametrize("is_stored", [True, False], ids=["stored", "in the directory"])
@pytest.mark.parametrize("changed", [{"type": "mariadb"}, {"account": "x"}, {"secret": "x"}])
async def test_hook_in_use_keeps_its_type_account_and_secret(site, is_stored, changed):
    if is_stored:
        await site.add()
    else:
        write_hook_config(site.hooks.path, **FIELDS)
    await site.attach()
    with pytest.raises(Conflict, match=f"its {next(iter(changed))} must stay"):
        await site.add(**changed)
    await site.add(address="127.0.0.1", user="other")
    assert site.hooks.find("db").fields["user"] == "other"


async def test_hook_is_removed_only_when_it_is_neither_used_nor_owed_a_revocation(site):
    await site.add()
    await site.attach()
    with pytest.raises(Conflict, match="--hook-rm"):
        await site.remove()
    secret = site.lab.view.secret_by_name("db").record
    owed = OwedRevocation(version=2, hook="db", operation="a" * 26)
    await site.lab.write(msgspec.structs.replace(secret, schedule=None, revocations=(owed,)))
    with pytest.raises(Conflict, match="yet to revoke"):
        await site.remove()
    with pytest.raises(Conflict, match="must stay"):
        await site.add(account="other")
    # `--hook-rm` leaves this for the current password, and no command can end it.
    current = msgspec.structs.replace(owed, version=secret.primary.number)
    await site.lab.write(msgspec.structs.replace(secret, schedule=None, revocations=(current,)))
    await site.remove()
    with pytest.raises(NotFound):
        await site.remove()


@pytest.mark.parametrize("order", [1, -1])
async def test_hook_is_not_both_attached_and_removed_by_concurrent_requests(site, order):
    await site.add()
    await asyncio.gather(*[site.attach(), site.remove()][::order], return_exceptions=True)
    is_attached = site.lab.view.secret_by_name("db").record.schedule is not None
    assert is_attached == ("db" in site.lab.view.hooks)


@pytest.mark.parametrize(
    ("file", "content"), [("db", "#!/bin/sh\n"), ("db.toml", 'url = "https://db.example/"\n')]
)
async def test_name_of_a_program_or_endpoint_is_refused(site, file, content):
    (site.hooks.path / file).write_text(content)
    (site.hooks.path / file).chmod(0o700)
    with pytest.raises(Conflict, match="a program or an HTTPS endpoint"):
        await site.add()


@pytest.mark.threat("T-247")
async def test_stolen_password_and_key_are_recognised_however_they_are_saved(site, tmp_path):
    authority = Authority()

    def issue(name):
        chain, key = authority.issue(tmp_path, name, server=False)
        return {"certificate_file": chain.read_bytes(), "key_file": key.read_bytes()}

    async def add(password, client):
        files = {"password_file": password, "ca_file": authority.write(tmp_path).read_bytes()}
        await site.add(files=files | client, **dict.fromkeys(("ca_file", *client), "file"))

    stolen = issue("stolen")
    await add(b"old", stolen)
    await site.expose()
    with pytest.raises(Conflict, match="this password too"):
        await add(b"\xef\xbb\xbfold\r\n", issue("new"))
    with pytest.raises(Conflict, match="this client key too"):
        await add(b"new", stolen | {"key_file": stolen["key_file"].replace(b"\n", b"\r\n")})
    with pytest.raises(InvalidRequest, match="no password_file is stored"):
        await site.add(files={}, password_file="(stored)")
    await add(b"new", issue("new"))
    site.hooks.check("db")


@pytest.mark.threat("T-247")
@pytest.mark.control("T-247", without="cluster/control/rules/stored_hooks.py::explain_wait")
async def test_rotation_does_not_call_a_hook_from_a_stolen_backup(rotating, monkeypatch):
    await rotating.control.write(
        HookRecord(id="party", fields=FIELDS, files={}, added_at=0, is_exposed=True)
    )
    await rotating.start()
    await rotating.carry_out()
    assert rotating.party.calls == []
    monkeypatch.setattr(stored_hooks, "explain_wait", lambda *_: "")
    await rotating.carry_out()
    assert rotating.party.calls
