"""Tests the routes that generate and rotate secrets, none of which may return a value."""

import asyncio

import pytest

from tests.unit.api.lab import ApiLab
from tests.unit.control.rotation_lab import RotationLab

LONG = 1_000


async def fetch_rotation(lab: ApiLab, wait_s: float = 0.0) -> dict[str, object]:
    response = await lab.request("GET", f"/v1/secrets/db/rotation?wait={wait_s}")
    found: dict[str, object] = response.body["rotation"]
    return found


async def test_generated_value_is_not_in_any_response(lab: ApiLab) -> None:
    body = {"generator": "hex", "length": 32, "labels": {"team": "red"}, "terms": {"keep": 2}}
    created = await lab.request("POST", "/v1/secrets/db/generated", body)
    assert created.status == 201
    assert created.body["version"] == 1
    shown = await lab.request("GET", "/v1/secrets/db")
    assert shown.body["labels"] == {"team": "red"}
    assert shown.body["keep"] == 2
    (version,) = shown.body["versions"]
    assert version["size"] == 32
    stored = lab.control.view.secret_by_name("db")
    assert stored is not None
    value = lab.store.open_value(stored.record.id, stored.record.primary.number)  # type: ignore[arg-type]  # a plain id
    assert value.reveal() not in created.content + shown.content


@pytest.fixture
def generated_sizes(lab: ApiLab, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list through which a test can see whether the manager generated a password. Each
    time the manager draws at least `LONG` random bytes, their number is appended; shorter draws, as
    for ids, are ignored.
    """
    sizes: list[int] = []
    entropy = lab.control.entropy
    token = entropy.token

    def drawn(size: int) -> bytes:
        if size >= LONG:
            sizes.append(size)
        return token(size)

    monkeypatch.setattr(entropy, "token", drawn)
    return sizes


@pytest.mark.threat("T-71")
@pytest.mark.parametrize(
    ("as_", "name", "fields", "status"),
    [
        ("ada", "taken", {}, 409),
        ("ada", "Taken", {}, 409),
        ("aud", "new", {}, 403),
        ("ada", "new", {"labels": {"-": ""}}, 400),
        ("ada", "new", {"terms": {"keep": 99}}, 400),
    ],
)
async def test_refused_request_generates_no_secret_value(
    lab: ApiLab,
    generated_sizes: list[int],
    as_: str,
    name: str,
    fields: dict[str, object],
    status: int,
) -> None:
    """Generating an RSA key is expensive. Doing so for a request that is then refused would allow a
    cheap denial of service.
    """
    await lab.control.create_secret("taken")
    body = {"generator": "password", "length": LONG, **fields}
    response = await lab.request("POST", f"/v1/secrets/{name}/generated", body, as_=as_)
    assert response.status == status
    assert generated_sizes == []


async def test_resent_request_to_generate_a_secret_does_not_generate_a_second_value(
    lab: ApiLab, generated_sizes: list[int]
) -> None:
    body = {"generator": "password", "length": LONG}
    headers = {"strongroom-request-id": lab.control.entropy.id()}
    first = await lab.request("POST", "/v1/secrets/db/generated", body, headers=headers)
    assert set(generated_sizes) == {LONG}  # a password that begins with `-` is drawn again
    generated_sizes.clear()
    again = await lab.request("POST", "/v1/secrets/db/generated", body, headers=headers)
    assert again.status == first.status
    assert again.body == first.body
    assert generated_sizes == []


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/v1/secrets/new/generated", {"generator": "dice"}),
        ("POST", "/v1/secrets/new/generated", {"generator": "hex", "value": "canary"}),
        ("POST", "/v1/secrets/new/generated", {}),
        ("POST", "/v1/secrets/-new/generated", {"generator": "hex"}),
        ("PUT", "/v1/secrets/db/schedule", {}),
        ("PUT", "/v1/secrets/db/schedule", {"generator": "hex", "every_s": "daily"}),
        ("PUT", "/v1/secrets/db/schedule", {"generator": "hex", "hook": "none"}),
        ("PUT", "/v1/secrets/db/schedule", {"generator": "hex", "hook": "../../bin/true"}),
        ("POST", "/v1/secrets/db/rotation", {}),
        ("POST", "/v1/secrets/db/rotation", {"generator": "hex", "length": 1}),
        ("POST", "/v1/secrets/db/rotation", {"generator": "hex", "hook": "other"}),
    ],
)
async def test_invalid_generation_or_rotation_request_gets_400_that_does_not_echo_its_input(
    lab: ApiLab, method: str, path: str, body: dict[str, object]
) -> None:
    await lab.control.create_secret("db")
    response = await lab.request(method, path, body)
    assert response.status == 400
    assert b"canary" not in response.content
    assert lab.control.view.secret_by_name("new") is None
    assert len(lab.control.view.rotations) == 0


async def test_rotation_schedule_can_be_set_changed_and_removed(lab: ApiLab) -> None:
    await lab.control.create_secret("db")
    response = await lab.request(
        "PUT", "/v1/secrets/db/schedule", {"generator": "rsa", "length": 2048, "every_s": 3600}
    )
    assert response.body["schedule"]["generator"] == "rsa"
    changed = await lab.request("PUT", "/v1/secrets/db/schedule", {"every_s": 7200})
    assert changed.body["schedule"] | {"next_at": ""} == {
        "every_s": 7200,
        "generator": "rsa",
        "length": 2048,
        "hook": "",
        "next_at": "",
    }
    assert (await lab.request("DELETE", "/v1/secrets/db/schedule")).status == 200
    assert (await lab.request("GET", "/v1/secrets/db")).body["schedule"] is None


async def test_rotation_long_poll_returns_when_the_rotation_finishes(lab: ApiLab) -> None:
    control = lab.control
    await control.create_secret("db")
    started = await lab.request("POST", "/v1/secrets/db/rotation", {"generator": "hex"})
    assert started.status == 202
    assert started.body["queued"] is False
    assert (await fetch_rotation(lab, 0.05))["settled"] is False
    waiting = asyncio.create_task(fetch_rotation(lab, 30))
    duty = RotationLab(control).duty()
    for _ in range(4):
        await duty.round()
    async with asyncio.timeout(20):
        seen = await waiting
    assert seen["operation"] == started.body["operation"]
    assert seen["step"] == "done"
    assert (await lab.request("GET", "/v1/secrets/db/rotation?wait=31")).status == 400


async def test_manager_without_hook_directory_lists_no_hooks_and_says_why(lab: ApiLab) -> None:
    assert (await lab.request("GET", "/v1/hooks")).body == {"hooks": []}
    tested = await lab.request("POST", "/v1/hooks/party/test")
    assert tested.status == 200
    assert tested.body["name"] == "party"
    assert "set hook_directory" in str(tested.body["problem"])
    missing = await lab.request("DELETE", "/v1/secrets/db/rotation")
    assert missing.status == 404
