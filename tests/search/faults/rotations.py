"""Two test clients that rotate secrets at random: one tests rollouts, the other hooks.

The first client rotates the secret `GATED`, whose rollouts must pass a health check. Some values
fail that check on purpose, and their rollouts must roll back.

The second client tells the cluster to rotate the secret `HOOKED` through a hook. It also poses as a
node to fetch that secret. The external service must accept every value that the client fetches.
"""

import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from tests.harness.clusters.running import AgentProcess, wait_until
from tests.search.faults.client import Client
from tests.search.faults.history import Operation
from tests.search.faults.promises import is_paused_by_exposure
from tests.search.faults.sidecars import PROBE
from tests.search.faults.third_party import HOOK, Issued, hash_credential, load_hook_calls
from tests.search.faults.workload import (
    Workload,
    build_key,
    extract_version,
    join_thread,
    replace_context,
)

GATED: Final = "r0"
GATED_SERVICE: Final = "x0"
HOOKED: Final = "h0"
HOOKED_SERVICE: Final = "y0"
"""The service that uses the secret `HOOKED`; it also gets a certificate."""
FIRST_CREDENTIAL: Final = b"the first credential"
REFUSED: Final = "-no"
"""The text that marks a value of the secret `GATED` as unhealthy.

The health check expects hexadecimal digits after the hyphen, so it rejects this text.
"""
EVERY_S: Final = 60.0
OVERLAP_S: Final = 5.0
CANARY: Final = 1
ROLLOUT_WAIT_S: Final = 40.0
BETWEEN_S: Final = (0.5, 5.0)
ENDING: Final = 0.7
"""The probability that the client waits for a rollout to end before it starts the next."""
REST_S: Final = 300.0
"""How long rollouts may take to finish after all faults are healed."""


def build_gated_draft() -> dict[str, Any]:
    """Return the request body that creates the service for the secret `GATED`.

    The service rolls changes out to canaries first. Its health check fails if the secret's value
    contains `REFUSED`, and the rollout then rolls back.
    """
    pattern = f"^{GATED}-[0-9a-f]*$"
    return {
        "name": GATED_SERVICE,
        "uid": 31_101,
        "gid": 31_101,
        "global": True,
        # The probe runs no health checks, so a rollout would fail with the probe as its canary.
        "constraints": [f"node.name!={PROBE}"],
        "references": [{"source": GATED}],
        "update": {"canary": CANARY, "monitor_s": 1, "patience_s": 30, "on_failure": "rollback"},
        "health": {
            "command": ["/bin/grep", "-aq", pattern, f"/run/secrets/{GATED}"],
            "interval_s": 2,
            "timeout_s": 15,
            "retries": 1,
        },
    }


def build_hooked_draft() -> dict[str, Any]:
    """Return the spec of a service that has the secret `HOOKED` and a certificate."""
    return {
        "name": HOOKED_SERVICE,
        "uid": 31_102,
        "gid": 31_102,
        "global": True,
        "references": [{"source": HOOKED}],
        "certificate": True,
    }


@dataclass(slots=True)
class Rotations:
    """Runs two clients that rotate the secrets `GATED` and `HOOKED`, and records the results."""

    workload: Workload
    issued: list[Issued] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    replaced_at_rest: int = 0
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)

    def prepare(self) -> None:
        """Create the secrets and services that the clients use."""
        cluster = self.workload.cluster
        client = self.workload.client("gate", gives_up=0)
        self._write(client, "create", refused=False)
        cluster.ok(
            "POST", f"/v1/secrets?name={HOOKED}&keep=1&overlap_s={OVERLAP_S}", FIRST_CREDENTIAL
        )
        # Wait, so that a premature acknowledgement fails the history check and not this set-up.
        paths = [f"/v1/secrets/{name}" for name in (GATED, HOOKED)]
        wait_until(
            lambda: all(cluster.call("GET", path).status == 200 for path in paths), "secrets"
        )
        schedule = {"every_s": EVERY_S, "generator": "hex", "hook": HOOK}
        cluster.ok("PUT", f"/v1/secrets/{HOOKED}/schedule", schedule)
        for draft in (build_gated_draft(), build_hooked_draft()):
            made = cluster.ok("POST", "/v1/services", draft)
            self.workload.service_names[made["id"]] = str(draft["name"])

    def start(self) -> None:
        """Start the clients."""
        for name, act in (("gate", self._rotate_gated), ("hook", self._exercise_hook)):
            thread = threading.Thread(target=self._run, args=(name, act), daemon=True)
            self._threads.append(thread)
            thread.start()

    def stop(self) -> None:
        """Stop the clients, and wait for their current operations."""
        self._stop.set()
        for thread in self._threads:
            join_thread(thread, self.failures)

    def _run(self, name: str, act: Any) -> None:
        client = self.workload.client(name)
        try:
            while not self._stop.is_set():
                act(client)
        except Exception as error:  # a broken client would make a run that proves nothing
            self.failures.append(f"{name} broke: {type(error).__name__}: {error}")
            raise

    # --- staged rollouts ---

    def _rotate_gated(self, client: Client) -> None:
        """Rotate the secret `GATED` to a value that randomly passes or fails the health check.

        Sometimes the rollout is then paused, and either resumed or rolled back.
        """
        rollout = self._write(client, "rotate", refused=client.random.random() < 0.5)
        draw = client.random.random()
        if rollout is not None and draw < 0.3:
            self._stop.wait(client.random.uniform(0, 6))
            client.send_unrecorded("POST", f"/v1/rollouts/{rollout}/pause", {})
            self._stop.wait(client.random.uniform(0, 4))
            action = "resume" if draw < 0.2 else "rollback"
            client.send_unrecorded("POST", f"/v1/rollouts/{rollout}/{action}", {})
        if rollout is not None and client.random.random() < ENDING:
            self._await_end(client, rollout)
        self._stop.wait(client.random.uniform(*BETWEEN_S))

    def _await_end(self, client: Client, rollout: str) -> None:
        """Wait until a rollout finishes or pauses, for at most `ROLLOUT_WAIT_S`."""
        until = client.now() + ROLLOUT_WAIT_S
        while client.now() < until and not self._stop.wait(1):
            response = client.send_unrecorded("GET", f"/v1/rollouts/{rollout}", writes=False)
            if response is not None and response.body.get("done"):
                return

    def _write(self, client: Client, action: str, *, refused: bool) -> str | None:
        """Write a new value to the secret `GATED`; return the rollout's id, or None if unknown.

        `action` is "create" or "rotate". If `refused` is true, write a value that the service's
        health check will refuse.
        """
        mark = f"{GATED}{REFUSED if refused else '-'}{client.random.randbytes(8).hex()}"
        self.workload.values[mark] = (GATED, None)
        value = mark.encode() + b"\n" + client.random.randbytes(100).hex().encode() + b"\nend"
        operation = Operation(0, "", build_key("secret", GATED), action, mark)
        path = f"?name={GATED}" if action == "create" else f"/{GATED}/versions"
        response = client.run(operation, "POST", f"/v1/secrets{path}", value, extract_version)
        if response is None or response.status >= 300:
            return None
        self.workload.values[mark] = (GATED, int(response.body["version"]))
        return str(response.body.get("rollout", "")) or None

    def refused_versions(self) -> set[tuple[str, int]]:
        """Return the known versions of `GATED` whose values the health check rejects."""
        return {
            (name, version)
            for mark, (name, version) in self.workload.values.items()
            if version is not None and mark.startswith(GATED + REFUSED)
        }

    # --- rotations through the hook ---

    def _exercise_hook(self, client: Client) -> None:
        """Perform one random action on the secret `HOOKED`.

        The actions are starting a rotation, cancelling a rotation, and requesting the value with a
        node's certificate.
        """
        draw = client.random.random()
        if draw < 0.12:
            client.send_unrecorded("POST", f"/v1/secrets/{HOOKED}/rotation", {})
        elif draw < 0.14:
            client.send_unrecorded("DELETE", f"/v1/secrets/{HOOKED}/rotation")
        else:
            self.issue(client)
        self._stop.wait(client.random.uniform(0, 0.8))

    def issue(self, client: Client) -> bytes | None:
        """Pose as a random node, and ask a manager to issue the value of the secret `HOOKED`.

        Return the value, or None if the request fails. A successful request is recorded in
        `self.issued`, with its times and the value's digest.
        """
        agent = client.random.choice(self.workload.cluster.agents)
        caller = self.workload.issue_caller(agent.name)
        body = caller.build_request(HOOKED_SERVICE, HOOKED)
        node = replace_context(client, self.workload, agent.name)
        start = time.monotonic()
        response = node.send_unrecorded("POST", "/v1/issue", body, writes=False)
        if response is None or response.status >= 300:
            return None
        value = caller.decrypt_value(response.content, response.headers["strongroom-envelope"])
        self.issued.append(Issued(start, time.monotonic(), hash_credential(value)))
        return value

    # --- after the faults ---

    def finish_rollouts(self) -> list[str]:
        """Bring all rollouts to an end after the test; return a message for each that is stuck.

        Paused rollouts are resumed. But a failed rollout stays paused if rolling back would deliver
        an exposed version. This method then rotates the secret to a healthy value, as an operator
        would.

        `promises.py` checks that the version really was exposed.
        """
        cluster = self.workload.cluster
        cluster.ok("DELETE", f"/v1/secrets/{HOOKED}/schedule")
        for rollout in self._list_open_rollouts():
            if rollout["state"] == "paused":
                cluster.call("POST", f"/v1/rollouts/{rollout['id']}/resume", {})
        try:
            wait_until(
                lambda: all(map(is_paused_by_exposure, self._list_open_rollouts())),
                "rollouts",
                REST_S,
            )
            if self._list_open_rollouts():
                self._write(self.workload.client("operator", gives_up=0), "rotate", refused=False)
                self.replaced_at_rest += 1
                wait_until(lambda: not self._list_open_rollouts(), "the new rollout ends", REST_S)
        except AssertionError:
            return [
                f"a rollout does not end at rest: {rollout}"
                for rollout in self._list_open_rollouts()
            ]
        return []

    def _list_open_rollouts(self) -> list[dict[str, Any]]:
        found = self.workload.cluster.ok("GET", "/v1/rollouts")["rollouts"]
        return [
            rollout for rollout in found if rollout["name"] == GATED and not rollout["finished_at"]
        ]

    def check_final_files(self, store: dict[str, Any]) -> Iterator[str]:
        """Check the nodes' files once the cluster is idle, and yield a message for each error.

        No node may be left with an unhealthy value of `GATED`, or an outdated value of `HOOKED`.
        `store` is a dump of the store, made by `store_reader`.
        """
        agents = {agent.name: agent for agent in self.workload.cluster.agents}
        for agent in agents.values():
            if (agent.read(GATED_SERVICE, GATED) or b"").startswith(f"{GATED}{REFUSED}".encode()):
                yield f"{agent.name} has a value of {GATED} that its service refuses"
        places = [node for service, node, *_ in store["files"] if service == HOOKED_SERVICE]
        client = self.workload.client("final hook", gives_up=0)
        try:
            wait_until(lambda: self._in_use(client, [agents[n] for n in places if n in agents]), "")
        except AssertionError:
            yield f"a file of {HOOKED} is not what is in use"

    def _in_use(self, client: Client, agents: Sequence[AgentProcess]) -> bool:
        """Return whether the current value of the secret `HOOKED` is in use everywhere.

        The external service must accept the value, and all `agents` must have it in their files.
        """
        value = self.issue(client)
        if value is None:
            return False
        hook_calls = load_hook_calls(self.workload.cluster.base)
        accepted = not hook_calls or hash_credential(value) in hook_calls[-1].accepted
        return accepted and all(agent.read(HOOKED_SERVICE, HOOKED) == value for agent in agents)
