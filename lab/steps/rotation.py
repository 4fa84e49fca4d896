"""The tour step that replaces the `twitter` service's credential without restarting any process.

First the secret is rotated to a new version. Then `service update` swaps it for another secret.
"""

from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS, NODES
from strongroom.lab.runtime.stage import SERVICES, TWITTER, Lab, Question, Step, output_of

_NEVER_REFUSED = "twitter's own calls were never refused"
_NOT_RESTARTED = "the same processes run on the nodes: same pids, same start times"
_UNTOUCHED = (*NODES, *(service.name for service in SERVICES))
_SWAPPED_IN = "new-credential"


def _run(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(
            "a rotation reaches a running service", lab.capabilities.why_no_delivery
        )
        return
    before = _processes(lab)
    socket = str(lab.layout.third_party_socket)
    old, new = lab.value_file(TWITTER.secret), lab.value_file("twitter-credential.2")
    lab.narrator.say("The third party issues a second credential. Both are valid for a while.")
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    with lab.narrator.highlight():
        lab.shell.run("strongroom", "secret", "rotate", TWITTER.secret, str(new))
    lab.narrator.look_at(
        "the time. In that time the file was replaced and the agent confirmed the change."
    )
    in_place = lab.digest_in_place(TWITTER) == lab.digest_of(new)
    lab.narrator.observe("twitter's file holds the new credential", seen=in_place)
    lab.wait_until("twitter uses the new one", lambda: lab.usage()["accepted"][1] > 0, "twitter")
    lab.narrator.say("Twitter uses the new credential, so the third party can revoke the old one.")
    lab.shell.run(*lab.third_party("revoke", socket, "1"))
    _compare(lab, old, new)
    _show_undisturbed(lab, before)


def _compare(lab: Lab, old: object, new: object) -> None:
    app = [LAB_PYTHON, lab.app("twitter.py")]
    with lab.narrator.highlight():
        usage = lab.usage()
        lab.narrator.say(
            f"""The old one is revoked. Of the running twitter's calls, {sum(usage["accepted"])}
            were accepted and {usage["refused"]} refused. Now one call with the new credential, and
            one with the old:"""
        )
        taken = lab.shell.attempt(*app, str(new), lab.third_party_url, "--once")
        refused_before = lab.usage()["refused"]
        refused = lab.shell.attempt(*app, str(old), lab.third_party_url, "--once")
    lab.narrator.observe("the API accepts the new credential", seen=taken.code == 0)
    lab.narrator.observe("the API refuses the old credential (401)", seen="401" in refused.stdout)
    lab.narrator.observe(_NEVER_REFUSED, seen=refused_before == 0)
    accepted = lab.usage()["accepted"][1]
    lab.wait_until(
        "twitter keeps calling", lambda: lab.usage()["accepted"][1] > accepted, "twitter"
    )


def _swap(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("a swap reaches a running service", lab.capabilities.why_no_delivery)
        return
    before, earlier_lines = _processes(lab), len(output_of(lab, TWITTER.name))
    socket = str(lab.layout.third_party_socket)
    old, new = lab.value_file("twitter-credential.2"), lab.value_file("twitter-credential.3")
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    swap = ["--secret-rm", TWITTER.secret]
    swap += ["--secret-add", f"source={_SWAPPED_IN},target={TWITTER.target}"]
    lab.shell.highlight_result("strongroom", "secret", "create", _SWAPPED_IN, str(new))
    lab.shell.highlight_result("strongroom", "service", "update", TWITTER.name, *swap)
    in_place = lab.digest_in_place(TWITTER) == lab.digest_of(new)
    lab.narrator.observe("twitter's file holds the other secret", seen=in_place)
    lab.wait_until("twitter uses the new one", lambda: lab.usage()["accepted"][2] > 0, "twitter")
    lab.shell.run(*lab.third_party("revoke", socket, "2"))
    is_revoked = lab.narrator.observe(
        "the previous credential is revoked", seen=not lab.is_accepted(old)
    )
    accepted = lab.usage()["accepted"][2]
    lab.wait_until(
        "twitter keeps calling", lambda: lab.usage()["accepted"][2] > accepted, "twitter"
    )
    # Twitter prints a line when the API's response changes, and when its file is missing.
    noticed = output_of(lab, TWITTER.name)[earlier_lines:]
    is_unnoticed = lab.narrator.observe("problems that twitter noticed", seen=noticed, expected=[])
    if _show_undisturbed(lab, before) and is_unnoticed and is_revoked:
        with lab.narrator.highlight():
            lab.narrator.say(
                f"""The API has accepted {lab.usage()["accepted"][2]} of twitter's calls with it,
                and refuses the old one. Nothing failed or restarted; nobody touched a node."""
            )


def _show_undisturbed(lab: Lab, before: dict[str, str]) -> bool:
    lab.shell.run("strongroom", "service", "ps", TWITTER.name)
    return lab.narrator.observe(
        _NOT_RESTARTED,
        seen=_processes(lab) == before and set(before) == set(_UNTOUCHED),
    )


def _processes(lab: Lab) -> dict[str, str]:
    return {
        name: identity
        for name, identity in lab.processes.identities().items()
        if name in _UNTOUCHED
    }


_SWAP = Step(
    "swap it instead",
    "You can also store a credential as another secret, and swap it in under the same file name.",
    _swap,
    (*MANAGERS, *NODES, "twitter", "third-party"),
    expected="Twitter uses the other secret, without a restart or a failed call.",
)
STEP = Step(
    "Rotate twitter's credential",
    """Twitter keeps calling the third party's API. You get a new credential there, store it with
    one command, and then have the old one revoked.""",
    _run,
    (*MANAGERS, *NODES, "twitter", "third-party"),
    question=Question(
        "What happens to twitter?",
        choices=("it keeps working", "some calls fail", "it is restarted"),
        answer="it keeps working",
        evidence=(_NEVER_REFUSED, _NOT_RESTARTED),
        explanation="""The agent replaces the file in one step, and twitter opens it for each call.
        Only the revocation makes the old credential useless.""",
    ),
    sequel=_SWAP,
)
