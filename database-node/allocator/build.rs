//! Links the jemalloc settings into every program that uses this crate.

fn main() {
    println!("cargo::rerun-if-changed=src/settings.c");
    // jemalloc has a weak definition of the symbol, so the linker would otherwise skip this archive.
    cc::Build::new()
        .file("src/settings.c")
        .link_lib_modifier("+whole-archive")
        .compile("pliantdb_allocator_settings");
}
