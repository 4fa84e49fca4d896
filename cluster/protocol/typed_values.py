"""Explains why a secret with a hook takes no value from an operator.

A hook sets only generated values at the third party. Services would get a typed one at once, and
their logins would fail. Managers refuse it, and the command does so before it prompts for one.
"""


def explain_refusal(name: str, hook: str) -> str:
    """Return the error message for a value that is given for secret `name`, which has `hook`."""
    return (
        f"secret {name!r} has hook {hook!r}, which sets only generated values at the third party; "
        f"run `strongroom secret rotate {name} --generate`, or, if the third party accepts your "
        f"value already, `strongroom secret rotate {name} FILE --already-set`"
    )
