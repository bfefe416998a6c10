/* Tells a C function what its caller does with its results, which Lua's API does not. */

#ifdef lapi_c

#include "lstate.h"

/* Whether the running function was called as a statement. A tail call and pcall want all results. */
int kv_discards_results(lua_State *L) {
    return L->ci->nresults == 0;
}

#endif
