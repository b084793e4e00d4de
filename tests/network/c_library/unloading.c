/* The shared library stays usable after dlclose, which a game engine may call at any time. */
#include <assert.h>
#include <dlfcn.h>
#include <emnetchain.h>

#define LOAD(name) __typeof__(emnet_##name) *name = dlsym(library, "emnet_" #name)

int main(void) {
    void *library = dlopen("emnetchain/lib/libemnetchain.so.0", RTLD_NOW);
    assert(library);
    LOAD(join);
    LOAD(next_event);
    LOAD(node_free);
    /* Before the join, because glibc keeps any library that has live thread-local values. */
    assert(dlclose(library) == 0);
    emnet_node *node;
    emnet_event *event;
    assert(join("emnet://127.0.0.1/unloading", NULL, &node) == EMNET_OK);
    assert(next_event(node, EMNET_FOREVER, &event) == EMNET_OK);
    node_free(node);
    return 0;
}
