"""The tour step in which two copies of the service `red` communicate over mutual TLS.

Their calls keep succeeding while their certificates are renewed, and the service `blue` is refused.

Nobody waits half an hour for a renewal, so the first certificates last twenty seconds. Those would
expire in the later steps, while the managers are down. So the step raises the lifetime as soon as
the calls have begun, and does not end before both copies have renewed their certificates.
"""

import re
from datetime import UTC, datetime, timedelta

from cryptography import x509

from strongroom.lab.machine.capabilities import Means
from strongroom.lab.machine.layout import NODES, PYTHON
from strongroom.lab.runtime.stage import (
    BLUE,
    RED,
    Lab,
    Question,
    Service,
    Step,
    on_node,
    output_of,
    start_copy,
)
from strongroom.lab.steps.isolation import as_uid_of

_FAR = on_node(RED, NODES[1])
_SERVER, _CLIENT = f"{RED.name}-{RED.node}", f"{RED.name}-{_FAR.node}"
_INVOLVED = ("m1", *NODES, _SERVER, _CLIENT, f"{BLUE.name}-{BLUE.node}")
_ANSWERED = re.compile(r"answered (?:by )?red \(red's certificate (\w+)\)")
_RELOADED = "loaded a renewed certificate"
_SHORT_LIFETIME, _LONG_LIFETIME = "20s", "24h"
_NO_CALL_FAILED = "none of red's calls has failed"
_BOTH_RENEWED = "each copy of red saw the other's certificate change"


def _call_through_renewal(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("red calls red", lab.capabilities.why_no_delivery)
        return
    _set_lifetime(lab, _SHORT_LIFETIME)
    everywhere = ("--constraint-rm", "node.labels.side==left", "--global")
    update = ("strongroom", "service", "update", RED.name, "--certificate", *everywhere)
    lab.shell.highlight_result(*update)
    start_copy(lab, RED, _program(lab, RED, "listen"))
    start_copy(lab, _FAR, _program(lab, _FAR, "call"))
    lab.wait_until("red answers red", lambda: bool(_list_serials(lab, _CLIENT)), _SERVER, _CLIENT)
    started = lab.processes.identities()
    _set_lifetime(lab, _LONG_LIFETIME)
    _check_keys_differ(lab)
    with lab.narrator.highlight():
        lab.narrator.say("The calls have begun. Waiting for both renewals ...")
    lab.wait_until("both certificates are renewed", lambda: _is_renewed(lab), _SERVER, _CLIENT)
    _show_renewals(lab)
    lab.narrator.observe("no program was restarted", seen=lab.processes.identities() == started)


def _set_lifetime(lab: Lab, lifetime: str) -> None:
    lab.shell.run("strongroom", "ca", "update", "--service-ttl", lifetime)


def _check_keys_differ(lab: Lab) -> None:
    lab.shell.run(*lab.exec_words(RED, "ls", "-lL", lab.secrets_directory(RED)))
    lab.narrator.look_at("tls.key. Each node generated its own private key, which never leaves it.")
    near, far = (_load_certificate(lab, copy).public_key() for copy in (RED, _FAR))
    lab.narrator.observe("the two copies of red have different keys", seen=near != far)


def _is_renewed(lab: Lab) -> bool:
    """Return whether each copy of red has shown its long-lived certificate to the other."""
    for copy, peer in ((RED, _CLIENT), (_FAR, _SERVER)):
        certificate = _load_certificate(lab, copy)
        if certificate.not_valid_after_utc < datetime.now(UTC) + timedelta(hours=1):
            return False
        if f"{certificate.serial_number:X}"[-8:] not in _list_serials(lab, peer):
            return False
    return True


def _show_renewals(lab: Lab) -> None:
    serials = {RED.node: _list_serials(lab, _CLIENT), _FAR.node: _list_serials(lab, _SERVER)}
    answered, failed = _count_calls(lab)
    with lab.narrator.highlight():
        for node, seen in serials.items():
            lab.narrator.say(f"On {node}, certificate {seen[-1]} replaced {seen[0]}.")
        lab.narrator.say(f"Of red's calls, {answered} were answered and {failed} failed.")
    lab.narrator.observe(_BOTH_RENEWED, seen=all(len(seen) > 1 for seen in serials.values()))
    lab.narrator.observe(_NO_CALL_FAILED, seen=failed == 0)


def check_calls_continue(lab: Lab) -> None:
    """In a later step, check that red still answers red, if this run has started those calls."""
    if _CLIENT not in lab.processes:
        return
    before = sum(_count_calls(lab))
    lab.wait_until("red calls again", lambda: sum(_count_calls(lab)) > before, _SERVER, _CLIENT)
    lab.narrator.observe(_NO_CALL_FAILED, seen=_count_calls(lab)[1] == 0)


def _refuse_blue(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("red refuses blue", lab.capabilities.why_no_delivery)
        return
    lab.shell.run("strongroom", "service", "update", BLUE.name, "--certificate")
    with lab.narrator.highlight():
        blue = lab.shell.attempt(*lab.exec_words(BLUE, *_program(lab, BLUE, "call", "1")))
        refusals = [line for line in output_of(lab, _SERVER) if line.startswith("refused ")]
        lab.narrator.say("Red's log says:")
        lab.narrator.output("\n".join(refusals))
    is_refused = blue.code == 1 and blue.stdout.startswith("refused by red ")
    lab.narrator.observe("red refuses blue's call", seen=is_refused)
    names = [line.split()[1] for line in refusals]
    lab.narrator.observe("red saw a valid certificate with blue's name", seen=names == [BLUE.name])
    red = lab.shell.attempt(*lab.exec_words(RED, *_program(lab, RED, "call", "1")))
    lab.narrator.observe("control: red on the same node gets an answer", seen=red.code == 0)
    _call_blue_by_mistake(lab)
    _read_key_as_blue(lab)


def _call_blue_by_mistake(lab: Lab) -> None:
    lab.narrator.say("Now the other direction: blue listens, and red calls it by mistake.")
    start_copy(lab, BLUE, _program(lab, BLUE, "listen", server=BLUE))
    call = _program(lab, RED, "call", "1", server=BLUE)
    deceived = lab.shell.attempt(*lab.exec_words(RED, *call))
    mismatch = deceived.code == 1 and "certificate is not valid for 'red'" in deceived.stdout
    lab.narrator.observe("red sends nothing to a server with blue's certificate", seen=mismatch)


def _read_key_as_blue(lab: Lab) -> None:
    check = "blue cannot read red's private key"
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(check, lab.capabilities.why_no_isolation)
        with lab.narrator.highlight():
            lab.narrator.say(
                "Here the keys are not isolated: blue could use red's, and pose as red."
            )
        return
    read = ("--", "wc", "-c", str(lab.mount_of(RED) / "tls.key"))
    lab.narrator.observe(check, seen=lab.shell.attempt(*as_uid_of(BLUE), *read).code == 1)
    owner = lab.shell.attempt(*as_uid_of(RED), *read)
    lab.narrator.observe("control: red's user reads red's private key", seen=owner.code == 0)


def _program(lab: Lab, service: Service, verb: str, *more: str, server: Service = RED) -> list[str]:
    """Return the command with which `service` listens or calls on the port of `server`."""
    port = str(lab.layout.story_port(0 if server is RED else 1))
    words = [PYTHON, "-I", lab.app("mutual_tls.py"), verb, port, RED.name, *more]
    if lab.capabilities.means is Means.KERNEL:
        return words
    return [*words, "--files", lab.secrets_directory(service)]


def _count_calls(lab: Lab) -> tuple[int, int]:
    """Return how many of the calling red's calls were answered, and how many were not."""
    calls = [line for line in output_of(lab, _CLIENT) if line != _RELOADED]
    answered = sum(bool(_ANSWERED.fullmatch(line)) for line in calls)
    return answered, len(calls) - answered


def _list_serials(lab: Lab, end: str) -> list[str]:
    """Return the serial numbers of the other end's certificates, as logged by the process `end`.

    Each number appears once, oldest first, so a second number shows a renewal.
    """
    return list(dict.fromkeys(_ANSWERED.findall("\n".join(output_of(lab, end)))))


def _load_certificate(lab: Lab, service: Service) -> x509.Certificate:
    return x509.load_pem_x509_certificate((lab.mount_of(service) / "tls.crt").read_bytes())


_BLUE_CALLS = Step(
    "blue calls too",
    """Blue, on red's node, gets an equally valid certificate. But red checks the name in it.""",
    _refuse_blue,
    _INVOLVED,
)
STEP = Step(
    "Red calls red",
    """Red gets a certificate and a second copy. Red on node2 keeps calling red on node1 over mutual
    TLS: both show their certificates. Here the first ones last only twenty seconds.""",
    _call_through_renewal,
    _INVOLVED,
    question=Question(
        "What happens to the calls?",
        choices=("they stop", "none fails", "some fail"),
        answer="none fails",
        evidence=(_NO_CALL_FAILED, _BOTH_RENEWED),
        explanation="""The agents renew certificates before they expire, and red reloads its
        files. The lab has raised their lifetime to a day.""",
    ),
    sequel=_BLUE_CALLS,
)
