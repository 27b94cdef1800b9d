/* The compiler reads this before each file of libdqlite (libdqlite.sh). It adds
 * no code. The library calls an exported function through its import table,
 * where a node can replace it (src/node/compat/since_1_18_7.c). */
__attribute__((visibility("default"))) unsigned
byteCrc32(const void *, __SIZE_TYPE__, unsigned);
