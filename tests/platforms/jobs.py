"""A job object of Windows, which contains a process and all its descendants.

The tests cannot search the environments of all processes instead: under Wine, reading that of a
process that is exiting can block forever.
"""

import ctypes
from ctypes.wintypes import DWORD, HANDLE

import psutil

CREATE_SUSPENDED = 0x4
PROCESS_ALL_ACCESS = 0x1FFFFF
JOB_OBJECT_BASIC_PROCESS_ID_LIST = 3


class ProcessIds(ctypes.Structure):
    _fields_ = [("assigned", DWORD), ("listed", DWORD), ("pids", ctypes.c_size_t * 256)]


class Job:
    def __init__(self, pid):
        """Add a process that was started with CREATE_SUSPENDED, and let it run."""
        self._kernel32 = kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
        kernel32.CreateJobObjectW.restype = kernel32.OpenProcess.restype = HANDLE
        self._handle = HANDLE(kernel32.CreateJobObjectW(None, None))
        process = HANDLE(kernel32.OpenProcess(PROCESS_ALL_ACCESS, False, pid))
        checked(kernel32.AssignProcessToJobObject(self._handle, process))
        kernel32.CloseHandle(process)
        psutil.Process(pid).resume()

    def pids(self):
        ids = ProcessIds()
        query = (JOB_OBJECT_BASIC_PROCESS_ID_LIST, ctypes.byref(ids), ctypes.sizeof(ids), None)
        checked(self._kernel32.QueryInformationJobObject(self._handle, *query))
        return ids.pids[: ids.listed]


def checked(succeeded):
    if not succeeded:
        raise ctypes.WinError(ctypes.get_last_error())
