// jemalloc reads these symbols before main. They are in C because exporting a symbol from Rust is unsafe code, and a
// setting in .cargo/config.toml does not reach `cargo install --git` or a dependent crate.
#define SETTINGS "narenas:2,dirty_decay_ms:500,muzzy_decay_ms:5000,oversize_threshold:4194304"

const char *malloc_conf = SETTINGS;
// The name on platforms where jemalloc's symbols have a prefix, such as macOS.
const char *_rjem_malloc_conf = SETTINGS;
