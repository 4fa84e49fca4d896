"""The comparison of records says what a write changes, and shows nothing that may be secret."""

from types import SimpleNamespace

import pytest
from msgspec.structs import astuple, replace

from strongroom.cluster.control.rules.rights import record_changes
from strongroom.cluster.control.rules.rights.record_changes import divide_changes, list_changes
from strongroom.cluster.protocol.secret_bytes import SecretBytes, SecretText
from strongroom.cluster.store.records import members, secrets, services
from strongroom.cluster.store.records.audit import AuditChange
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.directory import Directory
from strongroom.cluster.store.records.secrets import VersionState
from strongroom.cluster.store.steps import Create, Remove, Replace

CANARY = "canary-7f3a"


def compare(before, after):
    """Return the setting, old value and new value of each change from one record to the other."""
    stored = SimpleNamespace(record=before)
    step = Create(after) if not before else Replace(stored, after) if after else Remove(stored)
    return [astuple(change)[1:] for change in list_changes([step])]


def build_version(number, state=VersionState.PRIMARY, **fields):
    return secrets.SecretVersion(number, state, 5, 0.0, "ada", **fields)


def build_secret(*versions, **fields):
    return secrets.SecretRecord(
        id="s", name="db", versions=versions or (build_version(1),), next_number=9,
        created_at=0.0, updated_at=0.0, **fields,
    )  # fmt: skip


def build_service(**fields):
    spec = services.ServiceSpec(**fields)
    return services.ServiceRecord(id="s", name="web", spec=spec, created_at=0.0, updated_at=0.0)


def build_sign_on(url, password=b"one"):
    directory = Directory(
        urls=(url,), preset="ad", base="dc=a", group_base="", name_attribute="", reader="cn=r",
        reader_password=SecretBytes(password), max_failures=5,
    )  # fmt: skip
    return SignOnRecord(
        id="provider", issuer=url, client_id="", name_claim="email", groups_claim="groups",
        ttl_s=8 * 3600.0, authorities=url, client_secret=SecretText(password), directory=directory,
    )  # fmt: skip


def test_creation_lists_only_the_settings_that_differ_from_their_defaults() -> None:
    update = services.UpdatePolicy(delay_s=90.0)
    health = services.Health(process=True, retries=5)
    assert compare(None, build_service()) == [("exists", "no", "yes")]
    assert compare(None, build_service(replicas=None, update=update, health=health))[1:] == [
        ("replicas", None, "global"),
        ("update-delay", None, "90s"),
        ("health-process", None, "yes"),
        ("health-retries", None, "5"),
    ]


def test_update_shows_a_default_as_the_old_value_and_zero_as_a_value() -> None:
    assert compare(build_secret(), build_secret(keep=0)) == [("keep", "1", "0")]


def test_secret_reference_is_written_as_users_type_it() -> None:
    plain = services.SecretReference("s", "db", "db")
    wipe = services.LeaseLoss.WIPE
    full = replace(plain, uid=0, gid=7, mode=0o400, version=2, on_lease_loss=wipe, lease_s=300.0)
    typed = "source=db,uid=0,gid=7,mode=0400,version=2,on-lease-loss=wipe,lease=5m,previous"
    before, after = (build_service(references=(r,)) for r in (plain, replace(full, previous=True)))
    assert compare(before, after) == [("secret", "db", typed)]


def test_operator_who_is_added_again_is_created_with_their_role() -> None:
    admin = members.OperatorRecord(id="bob", role=members.OperatorRole.ADMIN, created_at=0.0)
    removed = replace(admin, removed_at=5.0)
    assert compare(admin, removed) == [("exists", "yes", "no"), ("role", "admin", None)]
    assert compare(removed, admin) == [("exists", "no", "yes"), ("role", None, "admin")]
    assert compare(removed, None) == []
    assert compare(replace(admin, removed_at=members.NOT_ADMITTED), admin) == [
        ("waiting", "yes", "no")
    ]


def test_rotation_lists_the_new_version_and_the_end_of_the_overlap() -> None:
    after = build_secret(build_version(1, VersionState.ACTIVE, retire_at=600.0), build_version(2))
    assert compare(build_secret(), after) == [
        ("version", "1", "2"),
        ("overlap-expires", None, "1970-01-01T00:10:00.000Z"),
    ]


def test_version_is_listed_as_destroyed_once_even_if_it_vanishes_from_the_record() -> None:
    retired, primary = build_version(1, VersionState.RETIRED), build_version(2)
    with_value, without = (
        build_secret(replace(retired, destroyed=destroyed), primary) for destroyed in (False, True)
    )
    assert compare(with_value, without) == [("version 1", "retired", "destroyed")]
    assert compare(with_value, build_secret(primary)) == [("version 1", "retired", "destroyed")]
    assert compare(without, build_secret(primary)) == []


HIDING = {
    "health-cmd": lambda text: build_service(health=services.Health(command=("check", text))),
    "health-url": lambda text: build_service(health=services.Health(url=text)),
    "on-change-command": lambda text: build_service(on_change=services.OnChange(command=(text,))),
    "generate": lambda text: build_secret(schedule=secrets.RotationSchedule(0.0, text + "{b:32}")),
    "issuer": build_sign_on,
    "ldap": build_sign_on,
    "ca-file": build_sign_on,
}


@pytest.mark.threat("T-224")
@pytest.mark.parametrize("setting", HIDING)
def test_command_url_or_format_appears_only_as_set_changed_or_removed(setting: str) -> None:
    first, second = HIDING[setting](f"{CANARY}-1"), HIDING[setting](f"{CANARY}-2")
    changes = [*compare(None, first), *compare(first, second), *compare(second, None)]
    assert [change[1:] for change in changes if change[0] == setting] == [
        (None, "set"),
        ("set", "changed"),
        ("set", "removed"),
    ]
    assert CANARY not in repr(changes)
    assert compare(first, HIDING[setting](f"{CANARY}-1")) == []


@pytest.mark.control("T-224", without="cluster/control/rules/rights/record_changes.py::_conceal")
def test_health_command_would_reach_the_audit_log_if_it_were_not_concealed(monkeypatch) -> None:
    service = HIDING["health-cmd"](CANARY)
    assert CANARY not in repr(compare(None, service))
    monkeypatch.setattr(
        record_changes, "_conceal", lambda *values: [getattr(v, "content", v) for v in values]
    )
    assert CANARY in repr(compare(None, service))


@pytest.mark.threat("T-224")
def test_changes_do_not_reveal_whether_two_passwords_or_marks_are_equal() -> None:
    assert compare(build_sign_on("ldaps://a", b"one"), build_sign_on("ldaps://a", b"two")) == []
    marked = (build_secret(build_version(1, mark=secrets.ValueMark(mark))) for mark in (b"1", b"2"))
    assert compare(*marked) == []


def test_each_entry_of_a_write_gets_the_changes_of_its_own_object() -> None:
    first, second, other = (AuditChange(f"secret/{name}", "version", "1", "2") for name in "abc")
    assert divide_changes([first, second, other], ["secret/a", "secret/b"]) == [
        (first, other),
        (second,),
    ]


def test_failure_of_a_hook_is_listed_without_what_the_server_said():
    rotation = secrets.RotationRecord(
        id="r", secret_id="s", name="db", generator="hex", previous=1, started_at=0.0, started_by=""
    )
    failed = replace(rotation, error=f"prepare: the hook was not reached: {CANARY}; see a page")
    assert compare(rotation, failed) == [("error", None, "prepare: the hook was not reached")]
