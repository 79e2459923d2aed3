/* Measures the processor's cost of one hop between two processes: docs/evidence/infiniband.md.
 * It needs two processors. Run it with `tests/run hops`. */
#define _GNU_SOURCE
#include <err.h>
#include <netinet/in.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { ROUNDS = 20000, BYTES = 100 };
enum way { BLOCKING, POLLED, MEMORY, WAYS };
static const char *const names[WAYS] = {"blocking UDP", "polled UDP", "polled shared memory"};

static int sockets[2];
static struct sockaddr_in addresses[2];
static atomic_int *turn;
static char message[BYTES];

static void pass(enum way way, int side)
{
	if (way == MEMORY)
		*turn = !side;
	else if (sendto(sockets[side], message, BYTES, 0, &addresses[!side], sizeof *addresses) < 0)
		err(1, "sendto");
}

static void await(enum way way, int side)
{
	int flags = way == POLLED ? MSG_DONTWAIT : 0;
	while (way == MEMORY ? *turn != side : recv(sockets[side], message, BYTES, flags) < 0)
		continue;
}

static void pin(pid_t process, int processor)
{
	cpu_set_t set;
	CPU_ZERO(&set);
	CPU_SET(processor, &set);
	if (sched_setaffinity(process, sizeof set, &set))
		err(1, "processor %d", processor);
}

static double microseconds(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1e6 + now.tv_nsec / 1e3;
}

static int ascending(const void *a, const void *b)
{
	double x = *(const double *)a, y = *(const double *)b;
	return (x > y) - (x < y);
}

static void measure(enum way way)
{
	static double took[ROUNDS];
	pid_t echo = fork();
	if (echo < 0)
		err(1, "fork");
	if (echo == 0) {
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		for (int round = 0; round < ROUNDS; round++) {
			await(way, 1);
			pass(way, 1);
		}
		_exit(0);
	}
	pin(0, 0);
	pin(echo, 1);
	for (int round = 0; round < ROUNDS; round++) {
		double begun = microseconds();
		pass(way, 0);
		await(way, 0);
		took[round] = (microseconds() - begun) / 2;
	}
	wait(NULL);
	qsort(took, ROUNDS, sizeof *took, ascending);
	printf("| %s | %.1f µs | %.1f µs |\n", names[way], took[ROUNDS / 2], took[ROUNDS * 9 / 10]);
}

int main(void)
{
	turn = mmap(NULL, sizeof *turn, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (turn == MAP_FAILED)
		err(1, "mmap");
	for (int side = 0; side < 2; side++) {
		struct sockaddr_in *address = &addresses[side];
		socklen_t size = sizeof *address;
		address->sin_family = AF_INET;
		address->sin_addr.s_addr = htonl(INADDR_LOOPBACK);
		sockets[side] = socket(AF_INET, SOCK_DGRAM, 0);
		if (bind(sockets[side], address, size) || getsockname(sockets[side], address, &size))
			err(1, "a socket on loopback");
	}
	puts("| one way | median | 90th percentile |\n|---|---|---|");
	for (enum way way = 0; way < WAYS; way++)
		measure(way);
}
