"""A command changes what it names, and an unset variable widens no command."""

import json
import stat
from urllib.parse import quote

import pytest

from tests.harness.simulation.user import admin, cluster

__all__ = ["admin", "cluster"]  # fixtures

PRIVATE = "uid=7001,gid=7002,mode=0400,on-lease-loss=wipe,lease=5m"


def inspect_file(admin):
    (reference,) = admin.inspect("service", "web")["spec"]["references"]
    return reference


def test_secret_add_changes_only_the_settings_that_it_names(admin):
    admin.run_ok(f"service update web --secret source=db,{PRIVATE}")
    expected = inspect_file(admin)
    for options, changes in (
        ("previous", {"previous": True}),
        ("lease=1h", {"lease_s": 3600}),
        ("previous=false", {"previous": False}),
        ("previous=true", {"previous": True}),
        ("version=1", {"version": 1, "previous": False}),
        ("mode=0440", {"version": "primary", "mode": "0440"}),
        ("uid=default", {"uid": None}),
        ("gid=default", {"gid": None}),
        ("lease=default", {"lease_s": None}),
        ("lease=5m", {"lease_s": 300}),
        ("on-lease-loss=keep", {"on_lease_loss": "keep", "lease_s": None}),
    ):
        admin.run_ok(f"service update web --secret-add source=db,{options}")
        expected |= changes
        assert inspect_file(admin) == expected, options
    for contradiction in ("version=1,previous", "on-lease-loss=keep,lease=5m"):
        admin.run_failing(1, f"service update web --secret-add source=db,{contradiction}")


def test_secret_replaces_a_files_settings(admin):
    before = inspect_file(admin)
    admin.run_ok(f"service update web --secret source=db,{PRIVATE},previous")
    admin.run_ok("service update web --secret db")
    assert inspect_file(admin) == before


@pytest.mark.parametrize(
    ("flags", "changes"),
    [
        ("--secret-add", {}),
        ("--secret-rm db --secret-add", {}),
        ("--secret-rm db --config-add", {"config": True, "previous": False}),
    ],
)
def test_file_keeps_its_settings_when_its_source_is_swapped(cluster, admin, flags, changes):
    admin.run_ok(f"{'config' if changes else 'secret'} create next", b"two")
    admin.run_ok("service update web --secret source=db,mode=0400,on-lease-loss=wipe,previous")
    before = inspect_file(admin)
    admin.run_ok(f"service update web {flags} source=next,target=/run/secrets/db")
    assert inspect_file(admin) == {**before, "source": "next", **changes}
    assert stat.S_IMODE((cluster.agents[0].mount("web") / "db").stat().st_mode) == 0o400


def test_new_on_change_action_keeps_the_timeout(admin):
    admin.run_ok("service update web --on-change-signal HUP --on-change-timeout 50s --detach")
    for action in ("--on-change-command /bin/true", "--on-change-signal USR1"):
        admin.run_ok(f"service update web {action} --detach")
        assert admin.inspect("service", "web")["spec"]["on_change"]["timeout_s"] == 50


def test_empty_context_changes_no_cluster(admin):
    admin.run_failing(2, "secret create new --context ''", b"value")
    admin.shell.env["STRONGROOM_CONTEXT"] = ""
    admin.run_failing(1, "secret create new", b"value")
    (context,) = admin.run_ok("context ls -q").split()
    assert admin.run_ok(f"secret ls -q --context {context}") == "db\n"


def test_empty_filter_of_a_command_is_a_usage_error(admin):
    for command in (
        *(f"audit query --{name}" for name in ("caller", "action", "resource", "request-id")),
        *(f"image withdraw --{name}" for name in ("signer", "key", "id")),
        *("audit tail --since", "audit export - --until", "events --since", "secret ls --filter"),
        *("image ls --signer", "service logs web --node", "backup lost --discard-all --node"),
        *("hook test party --secret", "operator admit ann --subject", "compose adopt --node"),
    ):
        admin.run_failing(2, f"{command} ''")


def test_empty_filter_of_the_api_is_refused_but_an_empty_cursor_is_not(cluster):
    for path in (
        *("/v1/secrets?prefix=", "/v1/search?contains=", "/v1/secrets/db/where?node="),
        *("/v1/audit?resource=", "/v1/audit?since=", "/v1/image-signatures?signer="),
        "/secrets?filters=" + quote(json.dumps({"name": {"": True}})),
    ):
        assert cluster.call("GET", path).status == 400, path
    assert cluster.call("POST", "/v1/operators/ann/admit?subject=").status == 400
    for path in ("/v1/secrets?after=", "/secrets?filters="):
        assert cluster.call("GET", path).status == 200, path


def test_reversed_range_of_times_is_refused(cluster, admin):
    admin.run_ok("audit query --since 2h --until 1h")
    for command in ("query", "tail", "export entries"):
        admin.run_failing(1, f"audit {command} --since 1h --until 2h")
    assert not list(admin.home.glob("entries*"))
    assert cluster.call("GET", "/events?since=20&until=10").status == 400


def measure_value(admin, name):
    versions = admin.inspect("secret", name)["versions"]
    return next(version["size"] for version in versions if version["state"] == "primary")


def test_rotation_generates_the_same_kind_of_value_as_before(admin):
    admin.run_ok("secret create key --generate hex --length 40")
    for command, size in (
        ("rotate key --generate", 40),
        ("rotate key --generate --length 50", 50),
        ("rotate key --generate password", 32),
        ("rollback key", 50),
        ("rotate key --generate", 50),
        ("rotate key -", 5),
        ("rotate key --generate", 50),
    ):
        admin.run_ok(f"secret {command}", b"typed")
        assert measure_value(admin, "key") == size, command
    assert admin.inspect("secret", "key")["schedule"] is None


def test_eviction_does_not_replace_a_generated_value_that_has_no_schedule(admin):
    admin.run_ok("secret create key --generate hex")
    admin.run_ok("service update web --secret key")
    rows = admin.shell.json("node", "evict", "n1", "--rotate")["secrets"]
    assert {row["outcome"] for row in rows} == {"must be rotated"}
    assert len(admin.inspect("secret", "key")["versions"]) == 1


def test_exported_secret_remembers_its_kind_of_value(admin):
    admin.run_ok("secret create key --generate hex --length 40")
    admin.run_ok("backup key create --output recovery.key")
    admin.run_ok("backup create full.backup")
    admin.run_ok("secret rm key")
    admin.run_ok("backup export full.backup --recovery-key-file recovery.key --output exported")
    admin.run_ok("secret import exported key")
    admin.run_ok("secret rotate key --generate")
    assert measure_value(admin, "key") == 40
