/* Preloaded by slow_disk.py: each sync takes MQLITE_BENCHMARK_SYNC_MS milliseconds longer. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor) {
    const char *milliseconds = getenv("MQLITE_BENCHMARK_SYNC_MS");
    if (milliseconds) usleep(atoi(milliseconds) * 1000);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
