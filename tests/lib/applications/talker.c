/* A server and its clients in one static program, for tests and benchmarks of networks. Clients print one line of JSON.
 *
 *   talker serve                  HTTP on 80 answers "HOSTNAME CLIENT-ADDRESS", and so does UDP on 53; TCP on 81 swallows
 *   talker ask ADDRESS PORT N keep|new     processor time of a request, the server's included; both move to one processor
 *   talker pour ADDRESS SECONDS            throughput of one connection to port 81
 *   talker load ADDRESS PORT RATE          a connection for each request, until standard input ends; what failed
 *   talker lookup NAME N                   questions to 127.0.0.11; with N 0, until standard input ends
 *   talker watch NAME                      a line whenever the name has another number of addresses, as long
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

static char buffer[1 << 17];

static double seconds(clockid_t clock) {
  struct timespec now;
  clock_gettime(clock, &now);
  return now.tv_sec + now.tv_nsec / 1e9;
}

static void fail(const char *what) {
  perror(what);
  exit(1);
}

static int has_input_ended(int wait_ms) { return poll(&(struct pollfd){0, POLLIN}, 1, wait_ms) > 0; }

/* To wake another processor costs as much as a request, and whether that happens is the scheduler's whim. */
static double spent_on_first_processor(void) {
  cpu_set_t allowed, first = {0};
  if (sched_getaffinity(0, sizeof allowed, &allowed)) fail("processors");
  for (int each = 0; !CPU_COUNT(&first); each++)
    if (CPU_ISSET(each, &allowed)) CPU_SET(each, &first);
  if (sched_setaffinity(0, sizeof first, &first)) fail("processors");
  return seconds(CLOCK_PROCESS_CPUTIME_ID);
}

/* --- the server */

static int listener(int type, int port) {
  int line = socket(AF_INET6, type, 0);
  struct sockaddr_in6 any = {AF_INET6, htons(port)};
  if (bind(line, (void *)&any, sizeof any) || (type == SOCK_STREAM && listen(line, 1024))) fail("listen");
  return line;
}

static int describe(const struct sockaddr_in6 *client, char *text) {
  static char name[65];
  char address[INET6_ADDRSTRLEN];
  if (!*name) gethostname(name, sizeof name - 1);
  inet_ntop(AF_INET6, &client->sin6_addr, address, sizeof address);
  return sprintf(text, "%s %s\n", name, address + (IN6_IS_ADDR_V4MAPPED(&client->sin6_addr) ? strlen("::ffff:") : 0));
}

static void answer(int line) {
  char body[200], page[300];
  struct sockaddr_in6 client;
  getpeername(line, (void *)&client, &(socklen_t){sizeof client});
  int is_cpu = !strncmp(buffer, "GET /cpu", 8);
  int size = is_cpu ? sprintf(body, "%f\n", spent_on_first_processor()) : describe(&client, body);
  send(line, page, sprintf(page, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", size, body), MSG_NOSIGNAL);
}

static void end(int number) { _exit(0); }

static void serve(void) {
  signal(SIGTERM, end);
  printf("%f\n", seconds(CLOCK_REALTIME));
  fflush(stdout);
  int sink = listener(SOCK_STREAM, 81), echo = listener(SOCK_DGRAM, 53), web = listener(SOCK_STREAM, 80);
  int events = epoll_create1(0), own[] = {sink, echo, web};
  for (int i = 0; i < 3; i++) epoll_ctl(events, EPOLL_CTL_ADD, own[i], &(struct epoll_event){EPOLLIN, {.fd = own[i]}});
  for (struct epoll_event event;;) {
    if (epoll_wait(events, &event, 1, -1) < 1) continue;
    int line = event.data.fd;
    if (line == web || line == sink) {
      int client = accept(line, NULL, NULL);
      epoll_ctl(events, EPOLL_CTL_ADD, client, &(struct epoll_event){EPOLLIN, {.fd = client}});
    } else if (line == echo) {
      struct sockaddr_in6 client;
      recvfrom(echo, buffer, sizeof buffer, 0, (void *)&client, &(socklen_t){sizeof client});
      sendto(echo, buffer, describe(&client, buffer), 0, (void *)&client, sizeof client);
    } else if (read(line, buffer, sizeof buffer) <= 0) {
      close(line);
    } else if (*buffer == 'G') {
      answer(line);
    }
  }
}

/* --- the clients */

/* Returns -1 when the server cannot be reached within two seconds. */
static int line_to(const char *address, int port, int type) {
  struct sockaddr_in server = {AF_INET, htons(port), {inet_addr(address)}};
  struct timeval timeout = {type == SOCK_STREAM ? 2 : 20};
  int line = socket(AF_INET, type, 0);
  setsockopt(line, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
 setsockopt(line, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  if (!connect(line, (void *)&server, sizeof server)) return line;
  close(line);
  return -1;
}

/* Returns the page's body, or NULL. */
static char *get(int line, const char *path) {
  int size = sprintf(buffer, "GET %s HTTP/1.1\r\nHost: talker\r\n\r\n", path);
  if (line < 0 || send(line, buffer, size, MSG_NOSIGNAL) < 0 || (size = read(line, buffer, 1000)) <= 0) return NULL;
  buffer[size] = 0;
  char *body = strstr(buffer, "\r\n\r\n");
  return body ? body + 4 : NULL;
}

static double spent_by_both(int line) {
  char *body = get(line, "/cpu");
 if (!body) fail("ask");
 return atof(body) + spent_on_first_processor();
}

static void ask(const char *address, int port, int count, int is_kept) {
  int kept = line_to(address, port, SOCK_STREAM);
  double before = spent_by_both(kept);
  for (int i = 0; i < count; i++) {
    int line = is_kept ? kept : line_to(address, port, SOCK_STREAM);
    if (!get(line, "/")) fail("ask");
    if (!is_kept) close(line);
  }
  printf("{\"cpu_us\": %f}\n", (spent_by_both(kept) - before) / count * 1e6);
}

static void pour(const char *address, double length) {
  int line = line_to(address, 81, SOCK_STREAM);
  double began = seconds(CLOCK_MONOTONIC), bytes = 0;
  while (seconds(CLOCK_MONOTONIC) < began + length) {
    ssize_t sent = write(line, buffer, sizeof buffer);
    if (sent < 0) fail("pour");
    bytes += sent;
  }
  printf("{\"gbit_s\": %f}\n", bytes * 8e-9 / (seconds(CLOCK_MONOTONIC) - began));
}

static void load(const char *address, int port, double rate) {
  int requests = 0, failed = 0, first_errno = 0;
  double began = seconds(CLOCK_MONOTONIC);
  puts("{}");
  fflush(stdout);
  for (; !has_input_ended(0); requests++) {
    errno = 0;
    int line = line_to(address, port, SOCK_STREAM);
    if (!get(line, "/") && !failed++) first_errno = errno;
    if (line >= 0) close(line);
    while (seconds(CLOCK_MONOTONIC) < began + requests / rate) usleep(500);
  }
  printf("{\"requests\": %d, \"failed\": %d, \"first\": \"%s\"}\n", requests, failed, strerror(first_errno));
}

/* Returns how many IPv4 addresses the name has, -1 without an answer. Format: RFC 1035, 4.1. */
static int addresses_of(int line, const char *name) {
  static unsigned short id;
  unsigned char question[300] = {[2] = 1, [5] = 1}, *at = question + 12;
  id++;
  memcpy(question, &id, 2);
  for (size_t size; *name; name += size + !!name[size], at += size + 1) {
    *at = size = strcspn(name, ".");
    memcpy(at + 1, name, size);
  }
  memcpy(at, "\0\0\1\0\1", 5);
  if (write(line, question, at + 5 - question) < 0) return -1;
  while (read(line, buffer, sizeof buffer) >= 12)
    if (!memcmp(buffer, question, 2)) return (unsigned char)buffer[7];
  return -1;
}

static int by_size(const void *one, const void *other) { return *(double *)one > *(double *)other ? 1 : -1; }

static void lookup(const char *name, int count) {
  static double took[1 << 20];
  int line = line_to("127.0.0.11", 53, SOCK_DGRAM), asked = 0, lost = 0;
  if (!count) puts("{}");
  fflush(stdout);
  for (; asked < (count ?: 1 << 20) && (count || !asked || !has_input_ended(1)); asked++) {
    double began = seconds(CLOCK_MONOTONIC);
    lost += addresses_of(line, name) < 1;
    took[asked] = seconds(CLOCK_MONOTONIC) - began;
  }
  qsort(took, asked, sizeof *took, by_size);
  printf("{\"asked\": %d, \"lost\": %d, \"p50_us\": %f}\n", asked, lost, took[asked / 2] * 1e6);
}

static void watch(const char *name) {
  int line = line_to("127.0.0.11", 53, SOCK_DGRAM);
  for (int known = -2, now; !has_input_ended(2); known = now)
    if ((now = addresses_of(line, name)) != known) {
      printf("{\"at\": %f, \"addresses\": %d}\n", seconds(CLOCK_REALTIME), now);
      fflush(stdout);
    }
}

int main(int count, char **words) {
  const char *verb = count > 1 ? words[1] : "";
  if (!strcmp(verb, "serve")) serve();
  else if (!strcmp(verb, "ask") && count == 6) ask(words[2], atoi(words[3]), atoi(words[4]), !strcmp(words[5], "keep"));
  else if (!strcmp(verb, "pour") && count == 4) pour(words[2], atof(words[3]));
  else if (!strcmp(verb, "load") && count == 5) load(words[2], atoi(words[3]), atof(words[4]));
  else if (!strcmp(verb, "lookup") && count == 4) lookup(words[2], atoi(words[3]));
  else if (!strcmp(verb, "watch") && count == 3) watch(words[2]);
  else return fputs("talker: see the head of talker.c\n", stderr), 2;
  return 0;
}
