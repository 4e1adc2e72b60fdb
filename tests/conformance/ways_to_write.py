"""Each function makes a durable file "data" in its own way. They run under strace."""

import ctypes
import fcntl
import mmap
import os
import socket
import subprocess
import sys
from pathlib import Path

DATA = b"0123456789"
LIBC = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
PUNCH_HOLE_AND_KEEP_SIZE = 3
WAIT_WRITE_AND_WAIT = 7
IO_URING_SETUP, IO_URING_ENTER, OPENAT2 = 425, 426, 437


def create(name="data", data=b"", flags=0):
    file = os.open(name, os.O_CREAT | os.O_RDWR | flags)
    os.write(file, data)
    return file


def sync_directory():
    os.fsync(os.open(".", os.O_RDONLY))


def finish(file):
    os.fsync(file)
    sync_directory()


def draft(name="draft", data=DATA):
    os.fsync(file := create(name, data))
    return file


def linkat():
    draft()
    here = os.open(".", os.O_RDONLY)
    os.link("draft", "data", src_dir_fd=here, dst_dir_fd=here)
    sync_directory()


def unnamed_file():
    file = os.open(".", os.O_TMPFILE | os.O_RDWR)
    os.write(file, DATA)
    os.fsync(file)
    here = os.open(".", os.O_RDONLY)
    os.link(f"/proc/self/fd/{file}", "data", dst_dir_fd=here)
    sync_directory()


def rename_without_replacing():
    draft()
    assert not LIBC.renameat2(AT_FDCWD, b"draft", AT_FDCWD, b"data", RENAME_NOREPLACE)
    sync_directory()


def exchange():
    draft()
    draft("data", b"old")
    assert not LIBC.renameat2(AT_FDCWD, b"draft", AT_FDCWD, b"data", RENAME_EXCHANGE)
    sync_directory()


def renamed_directory():
    os.mkdir("old")
    folder = os.open("old", os.O_RDONLY)
    os.rename("old", "new")
    draft("new/draft")
    os.rename("draft", "../data", src_dir_fd=folder, dst_dir_fd=folder)
    sync_directory()


def openat2():
    how = (ctypes.c_uint64 * 3)(os.O_CREAT | os.O_RDWR, 0o600, 0)
    file = LIBC.syscall(OPENAT2, AT_FDCWD, b"data", how, ctypes.c_size_t(24))
    os.write(file, DATA)
    finish(file)


def copy_file_range():
    source, file = create("draft", DATA), create()
    os.lseek(source, 0, os.SEEK_SET)
    os.copy_file_range(source, file, 2)
    os.copy_file_range(source, file, 2)
    os.copy_file_range(source, file, 6, 4, 4)
    finish(file)


def sendfile():
    source, file = create("draft", b"--" + DATA), create()
    os.sendfile(file, source, 2, 4)
    os.lseek(source, 6, os.SEEK_SET)
    os.sendfile(file, source, None, 6)
    finish(file)


def pwritev2():
    file = create()
    os.pwritev(file, [DATA[:2], DATA[2:4]], -1, os.RWF_DSYNC)
    os.pwritev(file, [DATA[4:6]], 4, os.RWF_SYNC)
    os.pwritev(file, [DATA[6:]], 0, os.RWF_APPEND | os.RWF_DSYNC)
    sync_directory()


def synchronous_file():
    create(data=DATA, flags=os.O_DSYNC)
    sync_directory()


def two_appenders():
    first, second = create(flags=os.O_APPEND), create()
    fcntl.fcntl(second, fcntl.F_SETFL, os.O_APPEND)
    for number, byte in enumerate(DATA):
        os.write((first, second)[number % 2], bytes([byte]))
    finish(first)


def duplicates():
    file = create(data=DATA[:3])
    os.write(os.dup(file), DATA[3:6])
    os.write(os.dup2(file, 200), DATA[6:])
    os.close(file)
    finish(200)


def write_after_read():
    create(data=DATA[:4])
    file = os.open("data", os.O_RDWR)
    os.read(file, 100)
    os.write(file, DATA[4:])
    finish(file)


def truncate_by_path():
    file = create(data=DATA + b"tail")
    os.truncate("data", len(DATA))
    finish(file)


def punch_hole():
    offset = length = ctypes.c_long(2)
    LIBC.fallocate(create("other", DATA), PUNCH_HOLE_AND_KEEP_SIZE, offset, length)
    finish(create(data=DATA))


def syncfs():
    assert not LIBC.syncfs(create(data=DATA))


def forked_writer():
    file = create(data=DATA[:4])
    if os.fork() == 0:
        os.write(file, DATA[4:6])
        os.close(file)
        os._exit(0)
    os.wait()
    os.write(file, DATA[6:])
    finish(file)


def other_program():
    file = create()
    subprocess.run(["cat"], input=DATA, stdout=file, check=True)
    subprocess.run(["sync", "data", "."], check=True)


def unsynced_map_beside():
    mmap.mmap(create("lock", bytes(10)), 10)[:] = DATA
    finish(create(data=DATA))


def only_sync_file_range():
    nothing = ctypes.c_long(0)
    LIBC.sync_file_range(create(data=DATA), nothing, nothing, WAIT_WRITE_AND_WAIT)
    sync_directory()


def unsynced_map():
    mmap.mmap(draft("data", bytes(10)), 10)[:] = DATA
    sync_directory()


def unsynced_link():
    draft()
    sync_directory()
    os.link("draft", "data", follow_symlinks=False)


def unsynced_copy():
    os.copy_file_range(draft(), create(), 10, 0)
    sync_directory()


def map_and_msync():
    memory = mmap.mmap(create(data=bytes(10)), 10)
    memory[:] = DATA
    memory.flush()


def map_and_fsync():
    file = create(data=bytes(10))
    mmap.mmap(file, 10)[:] = DATA
    finish(file)


def splice():
    reader, writer = os.pipe()
    os.write(writer, DATA)
    os.splice(reader, create(), len(DATA))


def symbolic_link():
    draft()
    os.symlink("draft", "data")


def rename_from_outside():
    draft("../outside")
    os.rename("../outside", "data")


def io_uring():
    ring = LIBC.syscall(IO_URING_SETUP, 1, ctypes.create_string_buffer(120))
    assert ring >= 0, "io_uring is disabled"
    LIBC.syscall(IO_URING_ENTER, ring, 0, 0, 0, None, None)


def send_descriptor():
    ours, _theirs = socket.socketpair()
    socket.send_fds(ours, [b"sync it"], [create(data=DATA)])


if __name__ == "__main__":
    os.chdir(Path(sys.argv[2]))
    globals()[sys.argv[1]]()
