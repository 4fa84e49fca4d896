"""A request with a misspelt `confine` or `canary` is refused; other unknown parameters are not."""

import pytest

from strongroom.cluster.api import router
from strongroom.cluster.protocol.api import secrets
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.simulation.cluster import simulate

VALUE = SecretBytes(b"v")


def with_parameter(request, name):
    request.query.append((name, "1"))
    return request


@pytest.mark.threat("T-183")
@pytest.mark.control("T-183", without="cluster/api/near_misses.py::refuse_near_misses")
def test_request_with_misspelt_confine_or_canary_parameter_is_refused(monkeypatch):
    def create(name, parameter):
        return with_parameter(secrets.create_secret(body=VALUE, name=name), parameter)

    async def story(cluster):
        for name in ("confined", "confined_to", "Confine", "confine[]", "cofnine", "conine"):
            with pytest.raises(InvalidRequest, match="query parameter `confine`"):
                await cluster.send(create("db", name))
        generate = secrets.generate_secret("db", body=secrets.GeneratedSecret(generator="hex"))
        with pytest.raises(InvalidRequest, match="field `confine`"):
            await cluster.send(with_parameter(generate, "confine"))
        assert not (await cluster.send(with_parameter(secrets.list_secrets(), "canry")))["secrets"]

        for name in ("db", "config", "confirm", "continue"):
            await cluster.send(create(name, name))
        for name in ("canry", "kanary", "canaries", "update-canary"):
            with pytest.raises(InvalidRequest, match="`canary`"):
                await cluster.send(with_parameter(secrets.rotate_secret("db", body=VALUE), name))
        other = SecretBytes(b"another value")
        rotate = with_parameter(secrets.rotate_secret("db", body=other, canary=1), "cancel")
        assert (await cluster.send(rotate))["version"] == 2

        monkeypatch.setattr(router, "refuse_near_misses", lambda *_: None)
        await cluster.send(create("open", "confined"))
        assert not (await cluster.send(secrets.inspect_secret("open"))).get("confined_to")

    simulate(story, 1)
