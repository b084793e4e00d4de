/* Joins and leaves a room that has another member 200 times, under valgrind or AddressSanitizer. */
#include "support.h"

#include <dirent.h>
#include <valgrind/memcheck.h>

typedef struct { unsigned long heap_bytes, threads, descriptors; } usage;

static unsigned long entries(const char *path) {
    DIR *directory = opendir(path);
    unsigned long count = 0;
    for (struct dirent *entry; (entry = readdir(directory));) count += entry->d_name[0] != '.';
    closedir(directory);
    return count;
}

static unsigned long heap_bytes(void) {
#ifdef __SANITIZE_ADDRESS__
    extern size_t __sanitizer_get_current_allocated_bytes(void);
    return __sanitizer_get_current_allocated_bytes();
#else
    CHECK(RUNNING_ON_VALGRIND);
    unsigned long lost, dubious, reachable, suppressed;
    VALGRIND_DO_QUICK_LEAK_CHECK;
    VALGRIND_COUNT_LEAKS(lost, dubious, reachable, suppressed);
    return lost + dubious + reachable + suppressed;
#endif
}

static usage measure(int cycles) {
    /* The kernel lists a thread for a moment after it has been joined. */
    for (int i = 0; i < 100 && entries("/proc/self/task") > 1; i++) pause_ms(10);
    const usage now = {heap_bytes(), entries("/proc/self/task"), entries("/proc/self/fd")};
    printf("after %d cycles: %lu bytes, %lu threads, %lu descriptors\n", cycles, now.heap_bytes, now.threads, now.descriptors);
    return now;
}

static void cycle(int number, const emnet_options *options) {
    emnet_node *node;
    /* A node that is freed at once is somewhere in its start. */
    OK(emnet_join("emnet://127.0.0.1/brief", options, &node));
    emnet_node_free(node);

    OK(emnet_join("emnet://localhost", options, &node));
    const emnet_id host = expect(node, EMNET_EVENT_HOST)->id;
    OK(FINISH(emnet_linked(node, &call)));
    OK(FINISH(emnet_members(node, &call)));
    OK(emnet_broadcast(node, "to all", 6, PATIENCE_MS));
    OK(emnet_send_to(node, host, "to you", 6, PATIENCE_MS));
    /* Every fourth node is freed while it runs. */
    OK(FINISH(number % 4 ? emnet_leave(node, &call) : emnet_flush(node, &call)));
    emnet_node_free(node);
    emnet_call_free(call);
    emnet_event_free(event);
    call = NULL;
    event = NULL;
    printf("left\n");
}

int main(void) {
    setbuf(stdout, NULL);
    emnet_options *options;
    OK(emnet_options_new(&options));
    OK(emnet_options_set_number(options, EMNET_OPTION_WATCH_ROOM, 1));
    int cycles = 0;
    while (cycles < 10) cycle(cycles++, options);
    const usage early = measure(cycles);
    while (cycles < 200) cycle(cycles++, options);
    const usage late = measure(cycles);
    CHECK(late.threads == 1 && late.descriptors == early.descriptors);
    /* glibc caches the stacks of ended threads, each with about 300 bytes of heap, so this allows for
     * three more of them. A leak of 8 bytes in each cycle would exceed it. */
    CHECK(late.heap_bytes <= early.heap_bytes + 1024);
    emnet_options_free(options);
    return 0;
}
