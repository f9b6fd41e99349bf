/* Exits with a clear message, instead of SIGILL later, on a CPU that lacks a feature this binary was compiled for.
 * It is C because this build's Rust code may not run there, and a constructor so that it runs before main.
 * build.rs defines REQUIRED_FEATURES as a list of REQUIRE("name"). */
#include <unistd.h>

#define REQUIRE(feature)                                                                                    \
    if (!__builtin_cpu_supports(feature)) {                                                                 \
        static const char message[] =                                                                       \
            "ottla: this binary needs the CPU feature " feature ", which this machine lacks. Use a newer\n" \
            "CPU (in a virtual machine, a CPU model that exposes it), or rebuild with\n"                    \
            "RUSTFLAGS=-Ctarget-cpu=x86-64\n";                                                              \
        ssize_t written = write(STDERR_FILENO, message, sizeof message - 1);                                \
        (void)written;                                                                                      \
        _exit(126);                                                                                         \
    }

__attribute__((constructor(101))) static void check_cpu(void) {
    __builtin_cpu_init();
    REQUIRED_FEATURES
}
