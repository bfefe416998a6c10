//! Builds Lua 5.1 for the script sandbox, with the additions of `vm/extensions.h`.

fn main() {
    for file in ["build.rs", "vm/extensions.h", "vm/intern.h", "vm/results.h", "vm/snapshot.h"] {
        println!("cargo:rerun-if-changed={file}");
    }
    // `lua_src` takes compiler flags only from the environment. The path is relative because `CFLAGS` is split at
    // spaces. Lua's bounds checks, as in `luaH_getnum` and `unpack`, rely on signed overflow wrapping around
    // (CVE-2025-46817), which C guarantees only with `-fwrapv`.
    let flags = format!("{} -fwrapv -Ivm -DLUA_USER_H=<extensions.h>", std::env::var("CFLAGS").unwrap_or_default());
    // SAFETY: the build script has only one thread.
    unsafe { std::env::set_var("CFLAGS", flags) };
    let lua = lua_src::Build::new().build(lua_src::Lua51);
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    // `mlua-sys` comes later on the linker's command line, and needs parts of the archive that this crate does not.
    println!("cargo:rustc-link-lib=static:+whole-archive=lua5.1");
}
