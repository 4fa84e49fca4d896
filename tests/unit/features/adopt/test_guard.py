"""`add_guards` edits a Compose file so that it cannot start without its override file."""

import cProfile
import pstats
import re

import pytest

from strongroom.cluster.features.adopt.guard import GUARD_VOLUME, add_guards
from strongroom.cluster.features.adopt.moves import Move


@pytest.mark.parametrize("service", ["{image: app}", "{volumes: [./a:/a]}", "{<<: *shared}"])
def test_cost_of_editing_a_compose_file_grows_linearly_with_its_number_of_services(service):
    def count_calls(size):
        names = [f"s{number}" for number in range(size)]
        text = "x-shared: &shared {volumes: [./b:/b]}\nservices:\n  unmoved: {<<: *shared}\n"
        text += "".join(f"  {name}: {service}\n" for name in names)
        moves = [Move(name, name, "/run/secrets") for name in names]
        with cProfile.Profile() as profile:
            guarded = add_guards(text, moves)
        assert guarded.count(GUARD_VOLUME) == size
        return pstats.Stats(profile).total_calls

    assert count_calls(40) < 4.4 * count_calls(10)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "volumes",
    [
        " [«GUARD»]",
        " [a:/a«, GUARD» ]  # one",
        " [a:/a,« GUARD»]",
        " [\n      a:/a«, GUARD»  # one\n    ]",
        " [*mount«, GUARD»]",
        "\n      - a:/a  # one«\n      - GUARD»\n      # two\n\n    image: app",
        "\n    - a:/a\n    - *mount«\n    - GUARD»\n    image: app",
        " &own\n      - type: bind\n        target: /a«\n      - GUARD»\n",
        "\n      - >-\n        a:/a«\n      - GUARD»\n\n    image: app\n",
        "\n      - 'a:/a'«\n      - GUARD»",
    ],
)
def test_guard_becomes_the_last_mount_and_changes_no_other_byte(volumes, line_end):
    """The text between « and » is what gets added."""
    text = f"x-mount: &mount b:/b\nservices:\n  web:\n    volumes:{volumes}"
    text = text.replace("\n", line_end).replace("GUARD", f'"{GUARD_VOLUME}:/run/secrets"')
    guarded = add_guards(re.sub(r"(?s)«.*»", "", text), [Move("web", "web", "/run/secrets")])
    assert guarded == re.sub(r"[«»]", "", text)
