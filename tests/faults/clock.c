/* A clock that is wrong, for a process that is started with LD_PRELOAD (see tests/harness/src/clock.rs).
 *
 * The time of day is off by the number of milliseconds in the file OTTLA_CLOCK_CONTROL, which both
 * processes map. The clocks that only run forward are left alone: no administrator and no NTP moves them.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *off_ms;
static typeof(clock_gettime) *real_gettime;

__attribute__((constructor)) static void start(void) {
  real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  const char *path = getenv("OTTLA_CLOCK_CONTROL");
  int fd = path ? syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC) : -1;
  if (fd < 0) return;
  void *map = mmap(NULL, sizeof *off_ms, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  syscall(SYS_close, fd);
  if (map == MAP_FAILED) abort();
  off_ms = map;
}

static int shifted(clockid_t clock) { return clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE; }

static void add_ms(struct timespec *at, int64_t ms) {
  int64_t ns = at->tv_nsec + ms % 1000 * 1000000;
  at->tv_sec += ms / 1000;
  if (ns < 0) ns += 1000000000, --at->tv_sec;
  if (ns >= 1000000000) ns -= 1000000000, ++at->tv_sec;
  at->tv_nsec = ns;
}

int clock_gettime(clockid_t clock, struct timespec *at) {
  /* The allocator can read the clock before start() has run. */
  int result = real_gettime ? real_gettime(clock, at) : syscall(SYS_clock_gettime, clock, at);
  if (!result && off_ms && shifted(clock)) add_ms(at, *off_ms);
  return result;
}

/* The kernel compares the deadline with the real clock. Without this conversion, RocksDB's timer thread would
 * spin while the clock is behind and stall while it is ahead. Assumes that the condition variable uses the
 * default clock, CLOCK_REALTIME, as all of the broker's do. */
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict deadline) {
  struct timespec real = *deadline;
  if (off_ms) add_ms(&real, -*off_ms);
  return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &real);
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
  struct timespec now;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &now);
  at->tv_sec = now.tv_sec, at->tv_usec = now.tv_nsec / 1000;
  return 0;
}

time_t time(time_t *at) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (at) *at = now.tv_sec;
  return now.tv_sec;
}
