//! The package's build script. It builds Lua 5.1 for the script sandbox, with the string hash of `intern.h`.

fn main() {
    println!("cargo:rerun-if-changed={}", file!());
    #[cfg(feature = "server")]
    build_lua();
}

#[cfg(feature = "server")]
fn build_lua() {
    // The path is relative because `CFLAGS` is split at spaces.
    const DIRECTORY: &str = "src/api/resp/lua/vm";
    println!("cargo:rerun-if-changed={DIRECTORY}/intern.h");
    // `lua_src` takes compiler flags only from the environment.
    let flags = format!("{} -I{DIRECTORY} -DLUA_USER_H=<intern.h>", std::env::var("CFLAGS").unwrap_or_default());
    // SAFETY: the build script has only one thread.
    unsafe { std::env::set_var("CFLAGS", flags) };
    let lua = lua_src::Build::new().build(lua_src::Lua51);
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    // `mlua` comes later on the linker's command line, and needs parts of the archive that this crate does not.
    println!("cargo:rustc-link-lib=static:+whole-archive=lua5.1");
}
