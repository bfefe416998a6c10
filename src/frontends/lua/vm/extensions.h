/* KV's additions to Lua. build.rs makes lua.h include this file, and each part applies to some of Lua's sources. */

#if defined(lstring_c) || defined(lapi_c) || defined(lvm_c)
/* Lua's internal headers need these types, which lua.h defines only after it has included this file. */
typedef LUA_NUMBER lua_Number;
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *L, lua_Debug *ar);
#endif

#include "intern.h"
#include "results.h"
#include "snapshot.h"
