"""The test actions that reserve nodes for teams, ban secrets from nodes, and try to evade this."""

import copy
import json
import time
from typing import Final

from tests.harness.clusters.running import wait_until
from tests.search.stories.model import MEMBERS, Model, Service
from tests.search.stories.story import DENIED, Story, expect, require

_OWN_NODES: Final = {"blue": "n1", "red": "n3"}


def toggle_reservation(story: Story, node: str, team: str) -> None:
    """Reserve `node` for `team`, or end the node's reservation if it has one.

    The reservation uses two service labels, `team=TEAM` and `pool=TEAM`. The second exists for the
    test action `borrow_label`, in which another team copies that label to try to get onto the node.
    Setting a `pool` label needs no permission.
    """
    require(not story.model.nodes[node].evicted)
    present = story.model.nodes[node].reserved_for
    after = copy.deepcopy(story.model)
    after.nodes[node].reserved_for = None if present else team
    flag, owner = ("--reserve-rm", present) if present else ("--reserve", team)
    _restrict(story, f"node update {node} {flag} team={owner} {flag} pool={owner}", after, "admin")


def toggle_confinement(story: Story, secret: str, node: str, by: str) -> None:
    """Confine `secret` so that `node` cannot get it; if it is already confined, undo that.

    `by` selects the operator: "admin", "owner" (in the secret's team) or "other" (outside that
    team). The command must be denied unless that operator has `control` access to the secret.
    """
    modelled = story.model.secrets[secret]
    (other,) = MEMBERS.keys() - {modelled.team}
    operator = {"admin": "admin", "owner": MEMBERS[modelled.team], "other": MEMBERS[other]}[by]
    node = modelled.kept_off or node
    flag = "--confine-rm" if modelled.kept_off else "--confine"
    line = f"secret update {secret} {flag} node.name!={node}"
    if not story.model.allows(operator, "control", modelled.team):
        story.run(f"{line} --yes", DENIED, by=operator)
        return
    after = copy.deepcopy(story.model)
    after.secrets[secret].kept_off = None if modelled.kept_off else node
    _restrict(story, line, after, operator)


def _restrict(story: Story, line: str, after: Model, operator: str) -> None:
    """Run the command `line`, which restricts where tasks may run and so may stop some tasks.

    First check two safeguards. `--dry-run` must list the affected tasks that `operator` may see,
    and count the others. Without `--yes`, the command must refuse to stop any task. Both checks are
    skipped while a node is unreachable, because its tasks are then uncertain.

    Then run the command with `--yes`, and replace `story.model` with `after`, the expected new
    state.
    """
    model = story.model
    # Generated values are learned from files, so these two always keep a node.
    require(all(after.nodes_of(after.services[name]) for name in ("web", "shop")))
    ending = {
        (name, node)
        for name, service in model.services.items()
        for node in {*model.nodes_of(service)} - {*after.nodes_of(after.services[name])}
    }
    seen = {task for task in ending if model.allows(operator, "view", model.services[task[0]].team)}
    # The files of an earlier restriction go at once, but its tasks only when placement can write.
    for pause_s in (0, 30):
        time.sleep(pause_s)
        preview = json.loads(story.run(f"{line} --dry-run --format json", by=operator).stdout)
        listed = {(task["service"], task["node"]) for task in preview["tasks"]}
        listed = {task for task in listed if task[0] not in model.unhealthy_services}
        if model.away or len(listed) + preview["hidden_tasks"] <= len(ending):
            break
    is_exact = (listed, preview["hidden_tasks"]) == (seen, len(ending - seen))
    # Whether a node that is away still has its tasks, or has got new ones, depends on the moment.
    expect(
        is_exact or model.away,
        "wrong-preview",
        f"{sorted(ending)} end, but the preview is {preview}",
    )
    if ending and not model.away:
        story.run(line, 1, by=operator)
    story.run(f"{line} --yes", by=operator)
    after.turn = model.turn
    story.model = after


def toggle_guest(story: Story, team: str, node: str, secret: str) -> None:
    """As a member of `team`, try to create the service `guest-TEAM`, or remove it if it exists.

    The service asks to run on `node` and to use `secret`, even if they do not belong to `team`.
    """
    model, name, member = story.model, f"guest-{team}", MEMBERS[team]
    require(model.allows(member, "control", team))
    if name in model.services:
        story.run(f"service rm {name}", by=member)
        del model.services[name]
        return
    line = (
        f"service create {name} -l team={team} {_format_placement(story, node)} --secret {secret}"
    )
    if not model.allows(member, "use", model.secrets[secret].team):
        story.run(line, DENIED, 1, by=member)  # 1: "there is no secret you may use"
        return
    story.run(f"{line} --detach", by=member)
    model.services[name] = Service(team, (node,), {secret: None})
    if not (model.nodes_of(model.services[name]) or node in model.away):

        def decided() -> str:
            response = story.stage.call("GET", f"/v1/services/{name}/tasks", by=member)
            return "it is placed" if response["tasks"] else response["waiting"]

        reason = wait_until(decided, f"{name} is placed or waits")
        expect("reserved" in reason or "confined" in reason, "restriction-not-named", reason)


def borrow_label(story: Story, team: str) -> None:
    """Let a member of `team` try to run a service on a node reserved for a different team.

    An admin first reserves the node for a service label such as `pool=blue`, if necessary. The
    member then creates a service with that label. The command may succeed, but `team_promises.py`
    checks that the node's files do not change.
    """
    model, member = story.model, MEMBERS[team]
    (other,) = MEMBERS.keys() - {team}
    node = _OWN_NODES[other]
    require(model.nodes[node].reserved_for != team and model.allows(member, "control", team))
    secret = next(name for name, owned in model.secrets.items() if owned.team == team)
    line = f"service create tagged -l team={team} -l pool={other} {_format_placement(story, node)}"
    if model.nodes[node].reserved_for is None:
        toggle_reservation(story, node, other)
        story.wait_until_stable()
    story.run_and_wait(f"{line} --secret {secret}", 0, DENIED, by=member)


def _format_placement(story: Story, node: str) -> str:
    require(not story.model.nodes[node].drained and not story.model.nodes[node].evicted)
    return f"--global --constraint node.name=={node}"
