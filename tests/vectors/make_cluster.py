"""Saves a cluster for later releases: `sudo python -m tests.vectors.make_cluster 1.0.0`.

Run it once for each release, and never regenerate the result. It runs `story.sh` against a real
manager on etcd with a real agent. It saves the stopped cluster, and separately the agent's data
directory with one of each file that an agent can write.
"""

import asyncio
import json
import shutil
import sys
import tarfile
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import volumes
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.manager_addresses import ReachedAddresses
from strongroom.agent.programs.notifications.failed_restarts import FailedRestarts
from strongroom.agent.signing_policies import SigningPolicies
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.clusters.running import AgentProcess, empty_cluster
from tests.harness.release.everything import inspect_all_objects
from tests.harness.release.releases import NEW, ReleaseCluster
from tests.harness.release.story import run_story
from tests.harness.release.third_party import CredentialServer
from tests.harness.servers.etcd_cluster import require_etcd
from tests.vectors import agent_dirs
from tests.vectors.saved_clusters import HERE
from tests.vectors.stores import count_records, open_stopped_store, read_values

PEER_ADDRESS = "127.0.0.1:2390"
"""etcd stores this address, so it is outside the range from which tests take their ports."""
PARTS = (
    "expected.json", "admin/strongroom", "admin/*.key", "admin/*.checkpoint",
    "accepted", "n1/data", "m1/data",
)  # fmt: skip


def read_files(agent: AgentProcess) -> dict[str, dict[str, str]]:
    """Return the content of each service's files, in hex."""
    return {
        mount.name: {
            path.name: path.read_bytes().hex() for path in mount.glob("[!.]*") if path.is_file()
        }
        for mount in agent.secrets.glob("[!.]*")
    }


async def save_cluster(
    name: str, base: Path, description: dict[str, Any], expected: dict[str, Any]
) -> None:
    """Write the archive and the description of the stopped cluster in `base`."""
    key = (base / "admin/unlock.key").read_text().strip()
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        copy = Path(directory)
        shutil.copytree(base / "m1/data", copy / "data")
        async with open_stopped_store(copy, key, require_etcd()) as store:
            found = {"store_format": store.view.format, "records": count_records(store)}
            expected = expected | {"values": read_values(store)}
    (base / "expected.json").write_text(json.dumps(expected))
    with tarfile.open(HERE / f"{name}.bin", "x:xz") as archive:
        for path in (path for part in PARTS for path in sorted(base.glob(part))):
            archive.add(path, path.relative_to(base))
    text = json.dumps(description | {"unlock_key": key} | found, indent=2)
    (HERE / f"{name}.json").write_text(text + "\n")


def save_agent_dir(name: str, version: str, directory: Path) -> None:
    """Add the files that the story does not cause to an agent's data directory, and save it."""
    config, data = AgentConfig(data_dir=directory), DataDirectory(directory)
    data.pending_request()
    addresses = ReachedAddresses(data)
    addresses.save_joined(agent_dirs.JOIN_ADDRESS, data.fetch_identity())
    addresses.save_served(agent_dirs.SESSION_ADDRESS, data.fetch_identity())
    plugin = volumes.Volumes(config, None, None, None)
    for volume, options in agent_dirs.VOLUMES.items():
        plugin.create(volumes.parse(volume, options), datetime.now(UTC))
    service = ServiceAssignment("id-web", "web", 33, 33, 1, (), signing=agent_dirs.POLICY)
    SigningPolicies(config, None, has_plugin_socket=False).record([service])
    FailedRestarts(directory / "failed-restarts.json", time.monotonic).add(service, ())
    saved = {
        "source": f"written by the agent of {version}; test-only keys",
        "version": version,
        "files": {path.name: path.read_text() for path in sorted(directory.iterdir())},
    }
    (agent_dirs.HERE / f"{name}.json").write_text(json.dumps(saved, indent=2) + "\n")


def main() -> None:
    (version,) = sys.argv[1:]
    with empty_cluster("etcd") as cluster:
        hook_flags = CredentialServer(cluster.base).install()
        cluster.manager_flags = (*hook_flags, "--peer-listen", PEER_ADDRESS)
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        (manager,), agent = cluster.managers, site.add_agent(NEW)
        run_story(site, only_changes=True)
        expected = {"output": inspect_all_objects(site), "files": read_files(agent)}
        manager.stop()
        agent.stop()
        description = {
            "source": f"{version} ran story.sh; test-only keys",
            "version": version,
            "engine": cluster.engine,
            "saved_at": int(time.time()) + 1,
            "addresses": {"api": manager.api, "join": manager.join, "peer": PEER_ADDRESS},
        }
        suffix = version.replace(".", "_")
        asyncio.run(save_cluster(f"story_v{suffix}", cluster.base, description, expected))
        save_agent_dir(f"agent_dir_v{suffix}", version, agent.data_dir)


if __name__ == "__main__":
    main()
