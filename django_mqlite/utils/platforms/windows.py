"""Windows. `posix.py` documents the names; the docstrings here explain the substitutes."""

import ctypes
import errno
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import winreg
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from ctypes.wintypes import BOOL, DWORD, HANDLE, HKEY
from pathlib import Path, PureWindowsPath
from threading import Thread
from typing import Any, NoReturn

import psutil

assert sys.platform == "win32"  # noqa: S101 - on other systems, mypy skips the rest

# Separate instances, because all users of `ctypes.windll` share its declarations.
advapi32 = ctypes.WinDLL("advapi32")
kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
kernel32.CreateEventW.restype = kernel32.OpenEventW.restype = HANDLE

EVENT_MODIFY_STATE, INFINITE, DRIVE_REMOTE = 0x2, 0xFFFFFFFF, 4

# The identity of a process

NAMESPACE_KEY = r"Software\django-mqlite"


def boot_id() -> str | None:
    """Return the id of the installation, with the name, which changes only at a restart.

    Clones of a disk share the id. pid_namespace() distinguishes boots, and clones of one name.
    """
    path, access = r"SOFTWARE\Microsoft\Cryptography", winreg.KEY_READ | winreg.KEY_WOW64_64KEY
    with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, path, access=access) as key:
        return f"{winreg.QueryValueEx(key, 'MachineGuid')[0]}@{socket.gethostname()}"
    return None


def pid_namespace() -> int:
    """Return a random number that the user's processes share until the machine restarts.

    It is kept in a volatile registry key, which exists only in memory, so a copy of the disk does
    not have it. A process that gets a number of its own relies on leases alone, which is safe.
    """
    number = secrets.randbits(52)  # exact in JSON
    with suppress(OSError), _volatile_key(NAMESPACE_KEY) as key:
        with suppress(FileNotFoundError):
            return int(winreg.QueryValueEx(key, "pid_namespace")[0])
        winreg.SetValueEx(key, "pid_namespace", 0, winreg.REG_QWORD, number)
    return number


def _volatile_key(path: str) -> winreg.HKEYType:
    """Open or create a volatile key of the user, which `winreg` cannot create."""
    user, key = HKEY(winreg.HKEY_CURRENT_USER), HKEY()
    options = (winreg.REG_OPTION_VOLATILE, winreg.KEY_READ, None)
    if error := advapi32.RegCreateKeyExW(user, path, 0, None, *options, ctypes.byref(key), None):
        raise ctypes.WinError(error)
    advapi32.RegCloseKey(key)
    return winreg.OpenKey(winreg.HKEY_CURRENT_USER, path, access=winreg.KEY_ALL_ACCESS)


def started_at(pid: int) -> float:
    return psutil.Process(pid).create_time()


def pid_exists(pid: int) -> bool:
    return psutil.pid_exists(pid)  # os.kill() with signal 0 would send Ctrl-C


def descendants(process: psutil.Process) -> list[psutil.Process]:
    """Compare each generation with its own parent, whose pid an older orphan may still name."""
    found = []
    for child in process.children():
        with suppress(psutil.NoSuchProcess):
            found += [child, *descendants(child)]
    return found


def session_of(pid: int) -> int | None:
    return None


# Signals

CONSOLE_SIGNALS: tuple[signal.Signals, ...] = (signal.SIGINT, signal.SIGBREAK)
INTERRUPT_SIGNAL: signal.Signals | None = None
TASK_SIGNALS: tuple[signal.Signals, ...] = ()

CONSOLE_EVENTS: Mapping[int, int] = {
    signal.CTRL_C_EVENT: signal.SIGINT,
    signal.CTRL_BREAK_EVENT: signal.SIGBREAK,
}


def cancel_alarm() -> None:
    pass


def terminate(pid: int) -> None:
    """Set the stop event of the process, or else that of the descendant that does its work.

    The `python.exe` of a virtual environment, make_restartable() and Django's autoreloader each run
    the program in a child. If none of the processes has such an event, kill them all.
    """
    try:
        process = psutil.Process(pid)
        family = [process, *descendants(process)]
    except psutil.NoSuchProcess:
        return
    if not any(_set_stop_event(member.pid) for member in family):
        for member in family:
            with suppress(psutil.Error):
                member.kill()


def _stop_event(pid: int) -> str:
    return f"django-mqlite-stop-{pid}"


def _set_stop_event(pid: int) -> bool:
    event = HANDLE(kernel32.OpenEventW(EVENT_MODIFY_STATE, False, _stop_event(pid)))
    if event:
        kernel32.SetEvent(event)
        kernel32.CloseHandle(event)
    return bool(event)


@contextmanager
def stop_requests(receive: Callable[[int], object]) -> Iterator[None]:
    """Receive Ctrl-C, Ctrl-Break and a named event, which stands in for TERM.

    Python's signals are unreliable here: their handlers do not run while the main thread waits for
    a lock, and a new event loop replaces the descriptor of `signal.set_wakeup_fd()`.
    """

    def wait() -> None:
        if kernel32.WaitForMultipleObjects(2, (HANDLE * 2)(stop, end), False, INFINITE) == 0:
            receive(0)

    with _event(_stop_event(os.getpid())) as stop, _event(None) as end, _console_events(receive):
        thread = Thread(target=wait, name="mqlite-stop-event", daemon=True)
        thread.start()
        try:
            yield
        finally:
            kernel32.SetEvent(end)
            thread.join()


@contextmanager
def _event(name: str | None) -> Iterator[HANDLE]:
    if not (event := HANDLE(kernel32.CreateEventW(None, True, False, name))):
        raise ctypes.WinError(ctypes.get_last_error())
    try:
        yield event
    finally:
        kernel32.CloseHandle(event)


@contextmanager
def _console_events(receive: Callable[[int], object]) -> Iterator[None]:
    def handle(event: int) -> bool:
        if event in CONSOLE_EVENTS:
            receive(CONSOLE_EVENTS[event])
        return event in CONSOLE_EVENTS

    handler = ctypes.WINFUNCTYPE(BOOL, DWORD)(handle)
    kernel32.SetConsoleCtrlHandler(handler, True)
    try:
        yield
    finally:
        kernel32.SetConsoleCtrlHandler(handler, False)


def blocking_ctrl_c() -> AbstractContextManager[None]:
    return nullcontext()  # terminate() never counts as a signal


# Starting and watching processes

CAN_FORK: bool = False
FORKS_SAFELY: bool = False
DETACHED: Mapping[str, Any] = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}

LAUNCHER = "MQLITE_LAUNCHER"
"""The environment variable with the pid of the process that restarts this one."""

RESTART = 75
"""The exit code that requests a restart. Django's 3 is also that of abort()."""

_launchers: list[psutil.Process] = []


def usable_cpus() -> int:
    return os.process_cpu_count() or 1


def register_at_fork(**hooks: Callable[[], object]) -> None:
    pass


def make_restartable(command: Callable[[], Sequence[str]]) -> None:
    """Run the command in a child, again after each restart(), and then exit; return in the child.

    Windows has no exec(): `os.execv()` starts another process, and returns control to the shell.
    """
    if pid := os.environ.pop(LAUNCHER, None):
        try:
            _launchers.append(psutil.Process(int(pid)))
        except psutil.NoSuchProcess:
            sys.exit(1)
        return
    code, environment = RESTART, {**os.environ, LAUNCHER: str(os.getpid())}
    signals: list[int] = []
    with _console_events(signals.append):  # they also reach the child
        while code == RESTART and not signals:
            code = subprocess.call(command(), env=environment)  # noqa: S603 - the same command line
    sys.exit(0 if code == RESTART else code)


def restart(command: Sequence[str]) -> NoReturn:
    os._exit(RESTART)


def watch_parent() -> Callable[[], bool]:
    """Watch only the launcher: processes normally outlive their parents here."""
    return lambda: not all(launcher.is_running() for launcher in _launchers)


# Files

CAN_REPLACE_OPEN_FILES: bool = False  # and stat() may report the inode of an open file as 0


def watch_files(*paths: Path) -> NoReturn:
    raise OSError(errno.ENOSYS, "selectors can wait only for sockets")


def user_id() -> int:
    return 0


def path_in_uri(path: str) -> Path:
    return Path(re.sub(r"^/(?=[A-Za-z]:)", "", path))


def file_system_of(directory: Path) -> str:
    r"""Return "smb" for a UNC path, such as \\server\share, and for a mapped drive."""
    drive = PureWindowsPath(re.sub(r"^\\\\[?.]\\(?=[A-Za-z]:|Volume\{)", "", str(directory))).drive
    is_remote = drive.startswith("\\\\") or kernel32.GetDriveTypeW(f"{drive}\\") == DRIVE_REMOTE
    return "smb" if is_remote else ""


def is_mount_point(path: Path) -> bool:
    return False  # containers cannot mount single files


def max_open_files() -> float:
    return 512  # the limit of select()


def release_freed_blocks(size: int) -> None:
    pass
