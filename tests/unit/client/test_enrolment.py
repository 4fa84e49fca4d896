"""What an operator is told when their key is replaced, or might be deleted."""

import pytest

from strongroom.cluster.client.enrolment import new_name
from strongroom.cluster.protocol.errors import AlreadyExists
from tests.unit.cli.fixtures import context_for, reply_to


@pytest.fixture
def expires(run, files, authority, manager):
    """When the context's certificate expires. Its renewal is due."""
    files.save(context_for(authority, (manager.endpoint,), renew_in_s=-1))
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    return run("context", "ls").out.split()[-1]


def renewing(authority, manager, role="admin"):
    """Return the handler of a request for renewal."""
    return lambda asked: (
        200,
        {**reply_to(authority, asked.json["csr"], manager.endpoint), "role": role},
    )


@pytest.mark.parametrize(("role", "imports"), [("deployer", True), ("backup", False)])
def test_a_renewal_says_once_when_copies_expire(run, authority, manager, expires, role, imports):
    manager.on("POST /v1/renew", renewing(authority, manager, role))
    first, second = (run("secret", "ls", "--format", "json") for _ in range(2))
    assert expires in first.err
    assert ("--rotate" in first.err) == imports
    assert first.code == 0
    assert first.out == second.out
    assert second.err == ""


def test_a_renewal_by_root_says_the_same(run, admin, authority, manager, expires):
    admin.on("POST /admin/operator-renew", renewing(authority, manager))
    said = run("operator", "renew", "alice", "--admin-socket", admin.endpoint).err
    assert expires in said
    assert "--rotate" in said


def test_a_failed_renewal_says_when_the_certificate_expires(run, manager, expires):
    manager.on("POST /v1/renew", (503, {"code": "no_quorum", "message": "no majority"}))
    said = run("secret", "ls").err
    assert expires in said
    assert "--rotate" not in said


def test_a_taken_name_gets_the_harmless_advice_first(files, context):
    with pytest.raises(AlreadyExists, match=r"--context NAME.*context rm.*deletes .*key"):
        new_name(files, context.name)
