/* The program that runs under the ticket. It answers each HTTP request on port 8080 with 200.
 *
 * It keeps a connection to the test's witness, which the kernel closes when the process ends. It
 * reports SIGTERM there, and exits only if the witness answers, so a test can make it hang.
 */
#include <arpa/inet.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define WITNESS_ADDRESS "10.0.0.1"
#define WITNESS_PORT 7000
#define HTTP_PORT 8080

static int witness;

static void report_sigterm(int number)
{
	(void)number;
	if (write(witness, "SIGTERM\n", 8) < 0)
		_exit(1);
}

static void answer_request(int listener)
{
	char request[4096];
	int client = accept(listener, NULL, NULL);

	if (read(client, request, sizeof request) > 0)
		dprintf(client, "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n");
	close(client);
}

int main(void)
{
	struct sockaddr_in remote = { AF_INET, htons(WITNESS_PORT), { inet_addr(WITNESS_ADDRESS) } };
	struct sockaddr_in local = { AF_INET, htons(HTTP_PORT) };
	int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;

	witness = socket(AF_INET, SOCK_STREAM, 0);
	setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
	if (connect(witness, (struct sockaddr *)&remote, sizeof remote) ||
	    bind(listener, (struct sockaddr *)&local, sizeof local) || listen(listener, 16)) {
		perror("worker");
		return 1;
	}
	dprintf(witness, "%s %s\n", getenv("TIERCE_SITE"), getenv("TIERCE_TERM"));
	signal(SIGPIPE, SIG_IGN);
	signal(SIGTERM, report_sigterm);
	for (;;) {
		struct pollfd sources[] = { { witness, POLLIN }, { listener, POLLIN } };

		if (poll(sources, 2, -1) < 0)
			continue;
		if (sources[0].revents)
			return 0;
		answer_request(listener);
	}
}
