// Debian 12's C++ library calls this function for std::random_device, which RocksDB uses. glibc has it only since 2.36, so
// deploy/scripts/package.sh links this one.

#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/random.h>

uint32_t arc4random(void) {
    uint32_t number;
    while (getrandom(&number, sizeof number, 0) != (ssize_t)sizeof number) {
        // The function cannot return an error.
        if (errno != EINTR) abort();
    }
    return number;
}
