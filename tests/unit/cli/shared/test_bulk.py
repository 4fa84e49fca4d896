"""Commands that take many names: how often they connect, and what a lost connection does."""

import pytest

NAMES = [f"name-{number}" for number in range(20)]


def allow_removals(manager):
    for name in NAMES:
        manager.on(f"DELETE /v1/secrets/{name}", (200, {"name": name}))


def test_removing_many_secrets_takes_one_connection(run, manager, context):
    allow_removals(manager)
    done = run("secret", "rm", "--quiet", *NAMES)
    assert done.out.split() == NAMES
    assert manager.connections == 1


@pytest.mark.parametrize(
    "command",
    [
        "config inspect", "config inspect --content", "config rm", "node activate",
        "node inspect", "node rm", "operator rm", "project rm", "secret inspect",
        "service inspect", "service ps", "service rm", "team inspect", "team rm",
    ],
)  # fmt: skip
def test_refused_names_share_one_connection(run, manager, context, command):
    done = run(*command.split(), *NAMES)
    assert len(done.err.splitlines()) == len(NAMES)
    assert manager.connections == 1


def test_removal_whose_connection_is_lost_is_repeated_with_its_request_id(run, manager, context):
    allow_removals(manager)
    manager.on("DELETE /v1/secrets/name-5", (0, None), (200, {"name": "name-5"}))
    done = run("secret", "rm", "--quiet", *NAMES)
    assert done.out.split() == NAMES
    lost, repeated = (sent for sent in manager.requests if "/name-5" in sent.path)
    assert lost.headers["strongroom-request-id"] == repeated.headers["strongroom-request-id"]
