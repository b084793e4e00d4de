/* The library leaves its host process alone, as "Inside your process" in its manual says: guest CASE.
 * No case may print anything. */
#define _DEFAULT_SOURCE
#include "support.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>

enum { DESCRIPTORS = 64 };
static const char URL[] = "emnet://127.0.0.1";
static emnet_options *options;
static emnet_node *node;

static emnet_id join(void) {
    OK(emnet_join(URL, options, &node));
    OK(FINISH(emnet_joined(node, &call)));
    return answer->id;
}

static void close_descriptors(void) {
    for (int i = 3; i < DESCRIPTORS; i++) close(i);
}

static void check_no_descriptor(void) {
    for (int i = 3; i < DESCRIPTORS; i++) CHECK(fcntl(i, F_GETFD) == -1);
}

static void set_limit(int resource, rlim_t value) {
    struct rlimit limit;
    CHECK(getrlimit(resource, &limit) == 0);
    limit.rlim_cur = value;
    CHECK(setrlimit(resource, &limit) == 0);
}

static void a_daemon_may_reuse_every_descriptor(void) {
    join();
    emnet_node_free(node);
    close_descriptors();
    int sockets[16];
    for (int i = 0; i < 16; i += 2) CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, &sockets[i]) == 0);
    for (int i = 0; i < 16; i++) CHECK(write(sockets[i], "mine", 4) == 4);
    join();
    emnet_node_free(node);
    char data[8];
    for (int i = 0; i < 16; i++) CHECK(read(sockets[i], data, sizeof data) == 4);
}

static void no_descriptor_survives_exec_or_its_node(void) {
    join();
    for (int i = 3; i < DESCRIPTORS; i++) CHECK(fcntl(i, F_GETFD) != 0);
    emnet_node_free(node);
    check_no_descriptor();
}

static void a_lack_of_descriptors_is_a_system_error(void) {
    for (int left = 0; left <= 4; left++) {
        set_limit(RLIMIT_NOFILE, 3 + left);
        for (int by_name = 0; by_name < 2; by_name++) {
            OK(emnet_join(by_name ? "emnet://localhost" : URL, options, &node));
            CHECK(expect(node, EMNET_EVENT_ENDED)->result == EMNET_SYSTEM);
            emnet_node_free(node);
            check_no_descriptor();
        }
    }
}

static void a_lack_of_threads_is_a_system_error(void) {
    /* The limit counts all threads of a user, and does not apply to root. */
    CHECK(setuid(40000 + getpid() % 20000) == 0);
    set_limit(RLIMIT_NPROC, 1);
    FAILS(emnet_join(URL, options, &node), EMNET_SYSTEM, "thread");
    set_limit(RLIMIT_NPROC, 2);
    OK(emnet_join("emnet://localhost", options, &node));
    CHECK(expect(node, EMNET_EVENT_ENDED)->result == EMNET_SYSTEM && strstr(event->text, "name lookup"));
}

static void a_child_gets_errors_from_an_inherited_node(void) {
    const emnet_id id = join();
    const pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        FAILS(emnet_broadcast(node, "x", 1, 0), EMNET_INVALID, "fork");
        FAILS(emnet_send_unreliable_to(node, id, "x", 1), EMNET_INVALID, "fork");
        FAILS(emnet_next_event(node, PATIENCE_MS, &event), EMNET_INVALID, "fork");
        FAILS(emnet_call_wait(call, PATIENCE_MS, NULL), EMNET_INVALID, "fork");
        FAILS(emnet_set_data(node, "x", NULL), EMNET_INVALID, "fork");
        FAILS(emnet_leave(node, NULL), EMNET_INVALID, "fork");
        emnet_node_free(node);
        CHECK(join() != id);
        emnet_node_free(node);
        _exit(0);
    }
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    CHECK(FINISH(emnet_members(node, &call)) == EMNET_OK && answer->members.items[0]->id == id);
}

static void a_relative_path_is_resolved_by_the_join(void) {
    char directory[] = "paths-XXXXXX";
    CHECK(mkdtemp(directory) && chdir(directory) == 0 && mkdir("level", 0700) == 0);
    OK(emnet_options_set_text(options, EMNET_OPTION_SECRET_FILE, "secret"));
    /* The node's thread may happen to open the file before the chdir. */
    for (int i = 0; i < 5; i++) {
        OK(emnet_join(URL, options, &node));
        CHECK(chdir("level") == 0);
        OK(FINISH(emnet_joined(node, &call)));
        emnet_node_free(node);
        CHECK(access("secret", F_OK) != 0 && chdir("..") == 0 && access("secret", F_OK) == 0);
    }
}

static void no_signal_handler_changes(void) {
    struct sigaction before[32], after;
    for (int i = 1; i < 32; i++) CHECK(sigaction(i, NULL, &before[i]) == 0);
    join();
    for (int i = 1; i < 32; i++) CHECK(sigaction(i, NULL, &after) == 0 && after.sa_handler == before[i].sa_handler);
}

/* A new mapping has no page in memory until it is read. */
static void a_refused_send_does_not_read_the_message(void) {
    OK(emnet_options_set_number(options, EMNET_OPTION_EVENT_QUEUE_BYTES, 1000));
    const emnet_id other = join();
    join();
    OK(FINISH(emnet_linked(node, &call)));
    const size_t size = 4 << 20;
    for (int is_broadcast = 0; is_broadcast < 2; is_broadcast++) {
        emnet_result result = EMNET_OK;
        for (int sent = 0; result == EMNET_OK; sent++) {
            void *message = mmap(NULL, size, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
            CHECK(sent < 100 && message != MAP_FAILED);
            result = is_broadcast ? emnet_broadcast(node, message, size, 0) : emnet_send_to(node, other, message, size, 0);
            unsigned char is_read;
            CHECK(mincore(message, 1, &is_read) == 0 && result == (is_read & 1 ? EMNET_OK : EMNET_AGAIN));
            munmap(message, size);
        }
    }
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    void (*run)(void) = NULL;
    CASE(a_daemon_may_reuse_every_descriptor);
    CASE(no_descriptor_survives_exec_or_its_node);
    CASE(a_lack_of_descriptors_is_a_system_error);
    CASE(a_lack_of_threads_is_a_system_error);
    CASE(a_child_gets_errors_from_an_inherited_node);
    CASE(a_relative_path_is_resolved_by_the_join);
    CASE(no_signal_handler_changes);
    CASE(a_refused_send_does_not_read_the_message);
    CHECK(run);
    close_descriptors();
    OK(emnet_options_new(&options));
    OK(emnet_options_set_text(options, EMNET_OPTION_ROOM, argv[1]));
    run();
    return 0;
}
