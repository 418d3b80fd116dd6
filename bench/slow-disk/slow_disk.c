/* An LD_PRELOAD library that adds 1 ms to every positional read, which is how RocksDB reads its tables. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    const struct timespec latency = {.tv_nsec = 1000000};
    nanosleep(&latency, NULL);
    return syscall(SYS_pread64, file, buffer, count, offset);
}

ssize_t pread(int file, void *buffer, size_t count, off_t offset) {
    return pread64(file, buffer, count, offset);
}
