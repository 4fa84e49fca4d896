"""docker-compose.yml works with docker-compose 1.29 and with the current `docker compose`."""

import re
from pathlib import Path


def load_services(root: Path) -> dict[str, str]:
    """Return the YAML text of each Compose service, followed by that of the anchors it merges."""
    text = (root / "docker-compose.yml").read_text()
    anchors = dict(re.findall(r"^x-\w+: &(\w+)\n((?:  .*\n)+)", text, re.MULTILINE))
    listed = text.partition("\nservices:\n")[2].partition("\nnetworks:\n")[0]
    found = re.findall(r"^  ([\w-]+):\n((?:    .*\n)+)", listed, re.MULTILINE)
    merged = re.compile(r"^    <<: \*(\w+)$", re.MULTILINE)
    return {name: own + "".join(anchors[a] for a in merged.findall(own)) for name, own in found}


def test_each_image_is_built_by_one_service(root: Path) -> None:
    """`docker compose build` builds in parallel, and fails if two services build the same image."""
    built: list[str] = []
    used: set[str] = set()
    for text in load_services(root).values():
        (image,) = re.findall(r"^ +image: (\S+)$", text, re.MULTILINE)
        if re.search(r"^ +build:", text, re.MULTILINE):
            built.append(image)
        else:
            # docker-compose 1.29 starts in this order, and would look for the image elsewhere.
            assert image in built
        used.add(image)
    assert sorted(built) == sorted(used)
