"""The exercise `decoy-key`: use decoy keys to find out which of three partners leaks a key."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

from strongroom.lab.apps import third_party_api
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import files, provider
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_PARTNERS = ("billing", "shipping", "support")
_SETTING = re.compile(rf"""(?m)^(?:export )?API_KEY=["']?({provider.KEY.pattern})""")
_NOT_TRACED = "nobody has tried a decoy that only one partner has received"


def _decoys_file(lab: Lab) -> Path:
    return lab.layout.private / "decoys.json"


def _load_decoys(lab: Lab) -> dict[str, str]:
    """Return a mapping from each decoy API key to the label that the learner gave it."""
    file = _decoys_file(lab)
    return json.loads(file.read_text()) if file.exists() else {}


def create_decoy(lab: Lab, label: str) -> str:
    """Create and return a decoy API key.

    The third party refuses every call with this key, but records the attempt.
    """
    decoy = provider.issue(lab)
    third_party_api.ask(str(lab.layout.third_party_socket), do="drop", credential=decoy)
    with files.locked(_decoys_file(lab)):
        files.write_json(_decoys_file(lab), _load_decoys(lab) | {decoy: label})
    return decoy


def describe_decoys(lab: Lab) -> Iterator[str]:
    """Yield a line for each decoy key that says whether anybody has used it."""
    for decoy, label in _load_decoys(lab).items():
        seen = "ALERT, somebody has tried it" if provider.list_paths(lab, decoy) else "not used"
        yield f"{label} ({decoy[:6]}...): {seen}"


def _deploy(deployment: Deployment) -> None:
    lab, breached = deployment.lab, deployment.variant
    copies = {partner: _send(deployment, partner) for partner in _PARTNERS}
    stolen = copies.pop(breached)
    leak.STRANGER.receive(lab.layout, stolen.encode())
    for key in provider.KEY.findall(stolen):
        provider.accepts(lab, key)
    if not _is_traced(lab, breached):
        # Any further line would tell the partners apart.
        deployment.faults.append(_NOT_TRACED)
        return
    if real_key := provider.describe_key_in(lab, stolen.encode(), deployment.revoked):
        deployment.faults.append(f"the partner whose decoy was tried still receives {real_key}")
    for partner, settings in copies.items():
        with deployment.expecting_payment(f"{partner}, which has leaked nothing"):
            for key in _SETTING.findall(settings):
                provider.accepts(lab, key)


def _send(deployment: Deployment, partner: str) -> str:
    name = f"{partner}.env"
    settings = deployment.render(name) if (deployment.shop / name).is_file() else ""
    Recipient(partner).receive(deployment.lab.layout, settings.encode())
    return settings


def _is_traced(lab: Lab, breached: str) -> bool:
    for decoy in _load_decoys(lab):
        holders = [name for name in _PARTNERS if decoy.encode() in Recipient(name).read(lab.layout)]
        if holders == [breached] and provider.list_paths(lab, decoy):
            return True
    return False


def _judge_trace(lab: Lab, facts: Facts) -> Iterator[str]:
    LEAK.publish(lab, facts)
    if not _is_traced(lab, facts["variant"]):
        yield _NOT_TRACED


LEAK = leak.Leak(__name__, _deploy, variants=_PARTNERS, words=("decoy",))
TASK = Task(
    name="decoy-key",
    title="Which copy has leaked?",
    idea="tracing a leak with decoys",
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""Three partners pay at a third party with the shop's key. Each deployment sends them
    their files in `shop/`, with `$API_KEY` filled in from the secret store. A thief reads the
    copy of one partner, and tries every key in it. The key was replaced twice, and leaked
    again.""",
    steps=(
        LEAK.create_find_step(
            """Find the key that still works in `leaked/forum.txt`, and write it to the file
            `found`.""",
            "`third-party list` shows how each of the shop's keys begins. One post has such a key.",
        ),
        leak.USE_STEP,
        Step(
            "trace the leak",
            _judge_trace,
            hints=(
                """The forum's key was in all three copies, so it proves nothing. Give each partner
                a decoy of its own, as in `decoy new billing >> shop/billing.env`, and `deploy`.""",
            ),
            text="Prove with decoys whose copy leaks. `check` deploys too.",
            commands={
                "decoy new LABEL": "prints a key that is revoked from the start",
                "decoy alerts": "shows which decoys somebody has tried",
                **leak.DEPLOY,
            },
            is_prerequisite=True,
            can_leak=True,
        ),
        LEAK.create_close_step(
            """Send that partner no valid key. The other two must still pay with their `API_KEY`.
            The lab's secret store holds only one key, so they go on sharing it.""",
            """`decoy alerts` names the copy that the thief has read. Remove the line
            `API_KEY=$API_KEY` from that partner's file. The decoys can stay.""",
        ),
        leak.RENEW_STEP,
        leak.REVOKE_STEP,
    ),
    lesson="""A shared key cannot tell you who lost it, and its replacement leaks the same way. A
    decoy grants nothing and has no honest user, so one attempt shows which copy was read. At work,
    give each partner a real key of its own too: then you can revoke one without the others.""",
    set_up=LEAK.set_up,
    managers=(),
)
