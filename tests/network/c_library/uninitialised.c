/* The C interface branches on a value that was never set, which valgrind must report. */
#include "support.h"

#include <valgrind/memcheck.h>

int main(void) {
    emnet_options *options;
    uint64_t value = 1;
    VALGRIND_MAKE_MEM_UNDEFINED(&value, sizeof value);
    OK(emnet_options_new(&options));
    OK(emnet_options_set_number(options, EMNET_OPTION_WATCH_ROOM, value));
    emnet_options_free(options);
    return 0;
}
