"""Download the source distribution of the installed Celery, and run its tests of the canvas.

The tests run unedited and without reruns, on the database that MQLITE_TEST_ENGINE selects. They
need redis-server, in which their tasks record what has run, and the packages redis, pydantic and
pytest-timeout. Other arguments go to pytest.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tarfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory

from . import expected

ROOT = Path(__file__).resolve().parents[2]
FILES = ["test_canvas.py", "test_group_chains.py"]
HOST = "127.0.0.1"


def download(directory: Path) -> Path:
    """Unpack the tests of the Celery in use, without its package; return their parent directory."""
    release = f"celery=={version('celery')}"
    command = ("pip", "download", "--quiet", "--no-deps", "--no-binary", "celery", release)
    subprocess.run([sys.executable, "-m", *command, "--dest", directory], check=True)
    (archive,) = directory.glob("*.tar.gz")
    with tarfile.open(archive) as source:
        members = [m for m in source if Path(m.name).parts[1:2] in {("t",), ("pyproject.toml",)}]
        source.extractall(directory, members, filter="data")
    (unpacked,) = (path for path in directory.iterdir() if path.is_dir())
    return unpacked


@contextmanager
def redis_server(directory: str) -> Iterator[int]:
    """Run a Redis server that keeps nothing on disk; yield its port once it listens there."""
    with socket.create_server((HOST, 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("Ready to accept connections" in line for line in server.stdout):
                raise RuntimeError(f"redis-server did not start on port {port}.")
            yield port
        finally:
            server.terminate()


def run_shard(source: Path, arguments: list[str], count: int, index: int) -> dict[str, str]:
    """Run a part of the tests with servers of its own, and return their outcomes."""
    with TemporaryDirectory(prefix="celery-shard-") as directory, redis_server(directory) as port:
        # Celery prefers its variables to the URLs that the tests configure.
        environment = {k: v for k, v in os.environ.items() if not k.startswith("CELERY_")} | {
            "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "DJANGO_SETTINGS_MODULE": "",
            "REDIS_HOST": HOST,
            "REDIS_PORT": str(port),
            "TEST_BROKER": f"redis://{HOST}:{port}",
            "TEST_BACKEND": f"redis://{HOST}:{port}",
        }
        outcomes = Path(directory) / "outcomes.json"
        command = [
            *(sys.executable, "-m", "pytest", "-q", "--tb=native", "--disable-warnings"),
            *("-p", "no:cacheprovider", "-p", "celery.contrib.pytest", "-p", "pytest_timeout"),
            *("-p", f"{__package__}.shards", "--shard", str(index), str(count)),
            *(f"--outcomes={outcomes}", f"--basetemp={directory}/pytest", "--timeout=300"),
        ]
        code = subprocess.run(
            [*command, *arguments], cwd=source, env=environment, check=False
        ).returncode
        if code not in {0, 1, 5}:  # passed, failed, or no tests
            raise RuntimeError(f"pytest has exited with {code}.")
        return json.loads(outcomes.read_text())


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.celery_suite", description=__doc__)
    parser.add_argument("--redis", action="store_true", help="on Celery's own worker and Redis")
    parser.add_argument("--shards", type=int, default=6, help="parts that run at once (6)")
    parser.add_argument("--files", nargs="+", default=FILES, help="files in t/integration")
    options, for_pytest = parser.parse_known_args()
    arguments = [*for_pytest, *(f"t/integration/{name}" for name in options.files)]
    if not options.redis:
        arguments += ["-p", f"{__package__}.worker", "--runxfail"]  # ignore Celery's xfail marks
    with TemporaryDirectory(prefix="celery-suite-") as name, ThreadPoolExecutor(64) as pool:
        run = partial(run_shard, download(Path(name)), arguments, options.shards)
        parts = list(pool.map(run, range(options.shards)))
    outcomes = {test: outcome for part in parts for test, outcome in part.items()}
    problems = expected.problems(outcomes, {} if options.redis else expected.FAILURES)
    counts = Counter(outcomes.values())
    print(*problems, ", ".join(f"{n} {outcome}" for outcome, n in counts.most_common()), sep="\n")
    return 1 if problems or not counts["passed"] else 0


if __name__ == "__main__":
    sys.exit(main())
