/*
 * A client of corosync through its own libraries: what a program has to do that uses it.
 *
 *   client watch                    one line per ring change, as tierce-ring-node prints it
 *   client ping SIZE COUNT GAP_US   one message after another: how long until it comes back
 *   client flood SIZE SECONDS       as many messages as flow control takes
 */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <corosync/corotypes.h>
#include <corosync/cpg.h>
#include <corosync/quorum.h>

#define PATIENCE_NS 60000000000ULL

static uint64_t back; /* own messages that have come back */
static uint32_t node;
static uint32_t process;

static uint64_t now_ns(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000ULL + (uint64_t)t.tv_nsec;
}

static void fail(const char *what, cs_error_t error)
{
	fprintf(stderr, "%s: error %d\n", what, error);
	exit(1);
}

static void on_quorum(quorum_handle_t handle, uint32_t quorate, struct quorum_ring_id ring,
		      uint32_t count, const uint32_t *members)
{
	(void)handle;
	printf("view t=%" PRIu64 " ring=%u.%" PRIx64 " members=", now_ns(), ring.nodeid, ring.seq);
	for (uint32_t n = 0; n < count; n++)
		printf("%s%u", n ? "," : "", members[n]);
	printf(" quorate=%u\n", quorate);
	fflush(stdout);
}

static void on_nodes(quorum_handle_t handle, struct quorum_ring_id ring, uint32_t count,
		     const uint32_t *members, uint32_t joined, const uint32_t *who_joined,
		     uint32_t left, const uint32_t *who_left)
{
	(void)handle, (void)ring, (void)count, (void)members;
	(void)joined, (void)who_joined, (void)left, (void)who_left;
}

static void watch(void)
{
	quorum_model_v1_data_t model = { .quorum_notify_fn = on_quorum, .nodelist_notify_fn = on_nodes };
	quorum_handle_t handle;
	uint32_t type;
	cs_error_t error;
	/* The daemon takes a moment until it can be asked. */
	for (int tries = 0; tries < 3000; tries++) {
		error = quorum_model_initialize(&handle, QUORUM_MODEL_V1, (quorum_model_data_t *)&model,
						&type, NULL);
		if (error == CS_OK)
			break;
		usleep(10000);
	}
	if (error != CS_OK)
		fail("quorum_model_initialize", error);
	while ((error = quorum_trackstart(handle, CS_TRACK_CHANGES | CS_TRACK_CURRENT)) ==
		CS_ERR_TRY_AGAIN)
		usleep(10000);
	if (error != CS_OK)
		fail("quorum_trackstart", error);
	while ((error = quorum_dispatch(handle, CS_DISPATCH_BLOCKING)) == CS_ERR_TRY_AGAIN)
		usleep(1000);
	if (error != CS_OK)
		fail("quorum_dispatch", error);
}

static void on_message(cpg_handle_t handle, const struct cpg_name *group, uint32_t from,
		       uint32_t pid, void *message, size_t length)
{
	(void)handle, (void)group, (void)message, (void)length;
	back += from == node && pid == process;
}

static void on_members(cpg_handle_t handle, const struct cpg_name *group,
		       const struct cpg_address *members, size_t count,
		       const struct cpg_address *left, size_t gone,
		       const struct cpg_address *joined, size_t came)
{
	(void)handle, (void)group, (void)members, (void)count;
	(void)left, (void)gone, (void)joined, (void)came;
}

static cpg_handle_t join(int *fd)
{
	cpg_callbacks_t calls = { .cpg_deliver_fn = on_message, .cpg_confchg_fn = on_members };
	struct cpg_name group = { .length = 5, .value = "bench" };
	cpg_handle_t handle;
	cs_error_t error;
	while ((error = cpg_initialize(&handle, &calls)) == CS_ERR_TRY_AGAIN)
		usleep(10000);
	if (error != CS_OK)
		fail("cpg_initialize", error);
	while ((error = cpg_join(handle, &group)) == CS_ERR_TRY_AGAIN)
		usleep(10000);
	if (error != CS_OK)
		fail("cpg_join", error);
	cpg_local_get(handle, &node);
	cpg_fd_get(handle, fd);
	process = getpid();
	return handle;
}

static void take(cpg_handle_t handle, int fd, int wait_ms)
{
	struct pollfd ready = { .fd = fd, .events = POLLIN };
	if (wait_ms && poll(&ready, 1, wait_ms) <= 0)
		return;
	cs_error_t error = cpg_dispatch(handle, CS_DISPATCH_ALL);
	if (error != CS_OK && error != CS_ERR_TRY_AGAIN)
		fail("cpg_dispatch", error);
}

/* Whether flow control took it. */
static int send_one(cpg_handle_t handle, char *message, size_t size, uint64_t number)
{
	struct iovec part = { .iov_base = message, .iov_len = size };
	memcpy(message, &number, sizeof number);
	cs_error_t error = cpg_mcast_joined(handle, CPG_TYPE_AGREED, &part, 1);
	if (error != CS_OK && error != CS_ERR_TRY_AGAIN)
		fail("cpg_mcast_joined", error);
	return error == CS_OK;
}

static void until_back(cpg_handle_t handle, int fd, uint64_t number)
{
	uint64_t begun = now_ns();
	while (back < number) {
		take(handle, fd, 100);
		if (now_ns() - begun > PATIENCE_NS)
			fail("messages did not come back", CS_ERR_TIMEOUT);
	}
}

static int longer(const void *a, const void *b)
{
	uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
	return (x > y) - (x < y);
}

static void ping(size_t size, size_t count, unsigned gap_us)
{
	int fd;
	cpg_handle_t handle = join(&fd);
	char *message = calloc(1, size);
	uint64_t *took = calloc(count, sizeof *took);
	for (size_t n = 0; n < count; n++) {
		uint64_t begun = now_ns();
		while (!send_one(handle, message, size, n))
			take(handle, fd, 1);
		until_back(handle, fd, n + 1);
		took[n] = now_ns() - begun;
		if (gap_us)
			usleep(gap_us);
	}
	qsort(took, count, sizeof *took, longer);
	printf("n=%zu min_us=%" PRIu64 " p50_us=%" PRIu64 " p99_us=%" PRIu64 " max_us=%" PRIu64 "\n",
	       count, took[0] / 1000, took[(count - 1) / 2] / 1000, took[(count - 1) * 99 / 100] / 1000,
	       took[count - 1] / 1000);
}

static void flood(size_t size, double seconds)
{
	int fd;
	cpg_handle_t handle = join(&fd);
	char *message = calloc(1, size);
	uint64_t sent = 0, begun = now_ns(), end = begun + (uint64_t)(seconds * 1e9);
	while (now_ns() < end) {
		if (send_one(handle, message, size, sent)) {
			sent++;
			take(handle, fd, 0);
		} else {
			take(handle, fd, 1);
		}
	}
	double took = (double)(now_ns() - begun) / 1e9;
	uint64_t there = back;
	until_back(handle, fd, sent);
	printf("sent=%" PRIu64 " back=%" PRIu64 " msgs_s=%.0f\n", sent, there, (double)there / took);
}

int main(int count, char **words)
{
	if (count == 2 && !strcmp(words[1], "watch"))
		watch();
	else if (count == 5 && !strcmp(words[1], "ping"))
		ping(strtoul(words[2], NULL, 10), strtoul(words[3], NULL, 10), strtoul(words[4], NULL, 10));
	else if (count == 4 && !strcmp(words[1], "flood"))
		flood(strtoul(words[2], NULL, 10), strtod(words[3], NULL));
	else
		return 64;
	return 0;
}
