"""A client that openapi-python-client generates from the OpenAPI file works with a real manager.

`make test-client` runs it in the venv that has the generator.
"""

import io
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until

OPENAPI_FILE: Final = Path(__file__).parents[3] / "docs" / "reference" / "openapi.json"


def generate_client(directory: Path) -> None:
    """Write the package `strongroom_client`; fail if the generator leaves any part out."""
    config = directory / "config.json"
    config.write_text(
        '{"post_hooks": [], "content_type_overrides": {"application/x-ndjson": "text/plain"}}'
    )
    generator = Path(sys.executable).with_name("openapi-python-client")
    places = ["--path", OPENAPI_FILE, "--output-path", directory / "strongroom_client"]
    options = ["--fail-on-warning", "--meta", "none", "--config", config]
    subprocess.run([generator, "generate", *places, *options], check=True)


def create_attach_and_rotate(cluster: RunningCluster) -> None:
    """Deliver two versions of a secret to a node's file with the generated client alone."""
    from strongroom_client import Client, models
    from strongroom_client.api.rollouts import inspect_rollout
    from strongroom_client.api.secrets import create_secret, inspect_secret, rotate_secret
    from strongroom_client.api.services import create_service
    from strongroom_client.types import File

    (agent,) = cluster.agents
    url = f"https://{cluster.managers[0].api}"
    client = Client(
        base_url=url, verify_ssl=cluster.operator.context(), httpx_args={"trust_env": False}
    )

    created = create_secret.sync(client=client, name="db", body=File(io.BytesIO(b"first")))
    assert isinstance(created, models.SecretCreated), created
    draft = models.ServiceDraft(
        name="web", replicas=1, references=[models.ReferenceDraft(source="db")]
    )
    service = create_service.sync(client=client, body=draft)
    assert isinstance(service, models.ServiceChanged), service
    wait_until(lambda: agent.read("web", "db") == b"first", "the first value is in the file")

    rotated = rotate_secret.sync("db", client=client, body=File(io.BytesIO(b"second")))
    assert inspect_rollout.sync(rotated.rollout, client=client, wait=30).done
    assert agent.read("web", "db") == b"second"
    assert inspect_secret.sync("db", client=client).used_by == ["web"]
    assert inspect_secret.sync("none", client=client).code == "secret_not_found"


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        generate_client(Path(directory))
        sys.path.insert(0, directory)
        with running_cluster(agents=1) as cluster:
            create_attach_and_rotate(cluster)
    sys.stdout.write("the generated client created, attached and rotated a secret\n")


if __name__ == "__main__":
    main()
