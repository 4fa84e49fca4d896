"""`make coverage` measures the product: every module is in its data, and what ran is counted."""

import subprocess
import sys
from pathlib import Path

from coverage import CoverageData


def test_coverage_measures_both_packages(root, modules, tmp_path):
    probe = tmp_path / "probe.py"
    probe.write_text("import strongroom.agent.linux, strongroom.cluster.system\n")
    data_file = tmp_path / "data"
    command = [sys.executable, "-m", "coverage", "run", f"--data-file={data_file}", probe]
    subprocess.run(command, cwd=root, check=True)
    data = CoverageData(str(data_file))
    data.read()
    lines = {
        Path(file).relative_to(root).as_posix(): data.lines(file) for file in data.measured_files()
    }
    data.close()
    assert set(modules) - set(lines) == set()
    assert lines["agent/linux.py"]
    assert lines["cluster/system.py"]
    assert not lines["cluster/store/sealed_store.py"]
