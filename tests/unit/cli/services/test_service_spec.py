"""Every field of a service's spec can be set by a flag, and survives a read and a write.

The tests find the fields in the spec's type definitions. After adding a field, add its flag to an
entry of `EXAMPLES`. The tests then fail until the API request, stored record, API response and
command all support the field.
"""

import asyncio
import json
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs

from strongroom.cluster.api.bodies import validated_type
from strongroom.cluster.client.context_files import Context
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.store.records.services import ServiceSpec
from tests.harness.components.stores import open_sqlite_store
from tests.harness.documentation.declared_fields import list_fields
from tests.unit.api.lab import ApiLab
from tests.unit.cli.canned import Canned, ReceivedRequest, Reply
from tests.unit.cli.fixtures import Run

EXAMPLES = {
    "replicated": """
        --secret source=db,target=password,uid=40001,gid=40002,mode=0400,version=1
        --secret source=db,on-lease-loss=wipe,lease=5m,previous --config settings
        --constraint node.labels.zone==a --placement-pref spread=node.labels.rack --replicas 3
        --label team=blue --certificate --logs --on-change-signal USR1 --on-change-timeout 7s
        --update-parallelism 2 --update-delay 3s --update-canary 1 --update-monitor 4s
        --update-patience 5s --update-failure-action rollback --health-cmd /bin/true
        --health-interval 2s --health-timeout 3s --health-retries 4 --health-replace 1m
    """,
    "global": """
        --global --account postgres --on-change-command /bin/reload --health-url http://127.0.0.1/
    """,
    "ids": "--uid 40003 --gid 40004 --health-process",
}
"""Flags of `service create`; more than one service, because some flags exclude each other."""

Command = Callable[..., Awaitable[None]]


@pytest.fixture
async def lab(tmp_path: Path, seed: int) -> AsyncIterator[ApiLab]:
    async with open_sqlite_store(tmp_path, seed) as stores:
        lab = ApiLab(stores, await stores.open("m1"))
        await lab.initialise()
        await lab.request("POST", "/v1/secrets?name=db", b"value")
        await lab.request("POST", "/v1/configs?name=settings", b"text")
        yield lab


@pytest.fixture
async def service(lab: ApiLab, manager: Canned, context: Context, run: Run) -> Command:
    """A function that runs a `strongroom service` subcommand against the real API, and asserts that
    it succeeds. The services listed in `EXAMPLES` already exist.
    """
    loop = asyncio.get_running_loop()

    def forward(request: ReceivedRequest) -> Reply:
        sent = lab.request(request.method, request.path, request.body)
        response = asyncio.run_coroutine_threadsafe(sent, loop).result(30)
        return response.status, response.content

    async def run_service(*words: str) -> None:
        done = await asyncio.to_thread(run, "service", *words, "--detach")
        assert done.code == 0, done.err

    manager.on("POST /v1/services", forward)
    manager.on("GET /v1/secrets/db", forward)
    for name, flags in EXAMPLES.items():
        manager.on(f"GET /v1/services/{name}", forward)
        manager.on(f"PUT /v1/services/{name}", forward)
        manager.on(f"DELETE /v1/services/{name}", forward)
        await run_service("create", name, *flags.split())
    return run_service


def get_stored_spec(lab: ApiLab, name: str) -> ServiceSpec:
    stored = lab.store.view.service_by_name(name)
    assert stored is not None
    return stored.record.spec


def list_set_fields(value: object, prefix: str) -> Iterator[str]:
    """Yield the dotted name of each field of the struct `value` that differs from its default,
    including fields of nested structs. Each name starts with `prefix`.
    """
    if isinstance(value, list | tuple):
        for item in value:
            yield from list_set_fields(item, prefix)
    elif isinstance(value, msgspec.Struct):
        for field in msgspec.structs.fields(value):
            has_factory = field.default_factory is not msgspec.NODEFAULT
            default = field.default_factory() if has_factory else field.default
            if (found := getattr(value, field.name)) != default:
                yield f"{prefix}.{field.encode_name}"
                yield from list_set_fields(found, f"{prefix}.{field.encode_name}")


@pytest.mark.usefixtures("service")
async def test_every_field_of_a_service_spec_can_be_set_by_a_command_line_flag(
    lab: ApiLab, manager: Canned
) -> None:
    body = validated_type(ServiceDraft)
    requests = tuple(msgspec.json.decode(request.body, type=body) for request in manager.requests)
    specs = tuple(get_stored_spec(lab, name) for name in EXAMPLES)
    for name, declared, values in (
        ("request", body, requests),
        ("record", ServiceSpec, specs),
    ):
        fields = {field.path for field in list_fields(declared, name)}
        assert sorted(fields - set(list_set_fields(values, name))) == []


@pytest.mark.usefixtures("service")
async def test_service_spec_is_unchanged_after_it_is_read_and_written_back(lab: ApiLab) -> None:
    for name in EXAMPLES:
        before = get_stored_spec(lab, name)
        spec = (await lab.request("GET", f"/v1/services/{name}")).body["spec"]
        assert (await lab.request("PUT", f"/v1/services/{name}", {"spec": spec})).status == 200
        assert get_stored_spec(lab, name) == before


@pytest.mark.parametrize("flags", [(), ("--give-up-name",)])
async def test_command_that_rm_prints_creates_an_equal_service(
    lab: ApiLab, service: Command, run: Run, context: Context, flags: tuple[str, ...]
) -> None:
    script = "a 'b' \"c\" `strongroom status` | strongroom x; $HOME\n\\ é 2026-01-01T12:00:00.000Z"
    awkward = ("--health-cmd", json.dumps(["/my bin/sh", "-c", script, ""]))
    await service("update", "ids", *awkward, "--gid", "40005", "--label", "empty=")
    await service("update", "global", "--health-url", "http://localhost/?a='1'&b=`2`")
    await service("update", "replicated", "--placement-pref-add", "spread=node.labels.row")
    before = [get_stored_spec(lab, name) for name in EXAMPLES]
    chosen = ["--context", context.name]
    with capture_logs():  # the manager's log would go to standard output
        done = await asyncio.to_thread(run, "service", "rm", *EXAMPLES, *flags, *chosen)
    assert done.out == "".join(f"service {name} removed\n" for name in EXAMPLES)
    for line in done.err.splitlines():
        words = shlex.split(line.removeprefix("strongroom: to undo: strongroom service "))
        assert words[-2:] == chosen
        await service(*words)
    assert [get_stored_spec(lab, name) for name in EXAMPLES] == before


@pytest.mark.usefixtures("service")
async def test_rm_has_the_settings_in_json_and_prints_none_if_quiet(lab: ApiLab, run: Run) -> None:
    with capture_logs():
        spec = (await lab.request("GET", "/v1/services/global")).body["spec"]
        done = await asyncio.to_thread(run, "service", "rm", "global", "--format", "json")
        quiet = await asyncio.to_thread(run, "service", "rm", "replicated", "-q")
    assert (json.loads(done.out)["spec"], done.err) == (spec, "")
    assert (quiet.out, quiet.err) == ("replicated\n", "")


async def test_label_add_leaves_every_other_field_of_the_spec_unchanged(
    lab: ApiLab, service: Command
) -> None:
    for name in EXAMPLES:
        before = get_stored_spec(lab, name)
        await service("update", name, "--label-add", "tier=web")
        labels = {**before.labels, "tier": "web"}
        assert get_stored_spec(lab, name) == msgspec.structs.replace(before, labels=labels)
