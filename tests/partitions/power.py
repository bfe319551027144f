"""Takes from the logs of unchanged programs what a power cut would: all that was not synced."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

# After each sync, the file's inode and its length before that sync are appended to RECORD.
SOURCE = b"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

static int record(const char *name, int descriptor) {
    int (*sync_file)(int) = dlsym(RTLD_NEXT, name);
    struct stat status;
    if (fstat(descriptor, &status) != 0 || sync_file(descriptor) != 0)
        return -1;
    int out = open(RECORD, O_WRONLY | O_APPEND | O_CLOEXEC);
    dprintf(out, "%lu %ld\\n", (unsigned long)status.st_ino, (long)status.st_size);
    close(out);
    return 0;
}
int fsync(int descriptor) { return record("fsync", descriptor); }
int fdatasync(int descriptor) { return record("fdatasync", descriptor); }
"""


class VolatileDisk:
    """The disk of the programs that run with ``variables``, and keep their files in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._record = folder.with_name(f"{folder.name}.synced")
        self._record.touch()
        library = folder.with_name(f"{folder.name}.so")
        options = ["-shared", "-fPIC", f'-DRECORD="{self._record}"', "-xc"]
        subprocess.run(["cc", *options, "-o", library, "-"], input=SOURCE, check=True)
        self.variables = {"LD_PRELOAD": str(library)}

    def lose_unsynced(self) -> int:
        """Cut each log to its length at its last sync, and return the bytes that are lost.

        The programs must have ended. All other files stay as they are.
        """
        synced = dict(map(int, line.split()) for line in self._record.read_text().splitlines())
        lost = 0
        for path in self._folder.rglob("*.incr.aof"):
            status = path.stat()
            length = min(status.st_size, synced.get(status.st_ino, 0))
            os.truncate(path, length)
            lost += status.st_size - length
        return lost
