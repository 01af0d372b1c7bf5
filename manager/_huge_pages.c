/* Arena allocator that places Python objects in transparent huge pages. See memory.py for the reasons. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <sys/mman.h>

#define HUGE_PAGE ((size_t)2 << 20)
#define ARENA ((size_t)1 << 20)
#define REGION_BYTES ((size_t)1 << 38)

/* Reserved address range from which arenas are allocated sequentially, so that two adjacent arenas share a huge page.
  Callers that allocate an arena hold the GIL. */
static char *region, *unused, *writable;
static void *returned;
static PyObjectArenaAllocator others;

static int is_ours(void *arena)
{
    return (char *)arena >= region && (char *)arena < region + REGION_BYTES;
}

static void *allocate_arena(void *context, size_t size)
{
    (void)context;
    /* Threads allocate their frame stacks here too: those are smaller, and may be allocated without the GIL. */
    if (size != ARENA)
        return others.alloc(others.ctx, size);
    if (returned != NULL) {
        void *arena = returned;
        returned = *(void **)arena;
        return arena;
    }
    if (unused == writable) {
        if (writable == region + REGION_BYTES || mprotect(writable, HUGE_PAGE, PROT_READ | PROT_WRITE) != 0)
            return others.alloc(others.ctx, size);
        writable += HUGE_PAGE;
    }
    void *arena = unused;
    unused += ARENA;
    return arena;
}

static void free_arena(void *context, void *arena, size_t size)
{
    (void)context;
    if (!is_ours(arena)) {
        others.free(others.ctx, arena, size);
        return;
    }
    /* Return the memory to the kernel, except for one small page that holds the free list's next pointer. */
    madvise(arena, size, MADV_DONTNEED);
    *(void **)arena = returned;
    returned = arena;
}

PyDoc_STRVAR(use_huge_pages_doc,
"use_huge_pages() -> bool\n\n"
"Have all objects that are made from now on lie in huge pages, as far as the kernel has any to give. False: this kernel\n"
"knows none, or there is not enough address space.");

static PyObject *use_huge_pages(PyObject *module, PyObject *arguments)
{
    (void)module;
    (void)arguments;
    if (region != NULL)
        Py_RETURN_TRUE;
    /* A PROT_NONE mapping does not count as committed memory. */
    char *mapping = mmap(NULL, REGION_BYTES + HUGE_PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (mapping == MAP_FAILED)
        Py_RETURN_FALSE;
    /* The first arenas stay in small pages: a small store needs no more, and would leave part of a huge page unused. */
    if (madvise(mapping + 4 * HUGE_PAGE, REGION_BYTES - 3 * HUGE_PAGE, MADV_HUGEPAGE) != 0) {
        munmap(mapping, REGION_BYTES + HUGE_PAGE);
        Py_RETURN_FALSE;
    }
    region = (char *)(((size_t)mapping + HUGE_PAGE - 1) & ~(HUGE_PAGE - 1));
    unused = writable = region;
    PyObject_GetArenaAllocator(&others);
    PyObjectArenaAllocator ours = {NULL, allocate_arena, free_arena};
    PyObject_SetArenaAllocator(&ours);
    Py_RETURN_TRUE;
}

static PyMethodDef methods[] = {
    {"use_huge_pages", use_huge_pages, METH_NOARGS, use_huge_pages_doc},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef module = {
    PyModuleDef_HEAD_INIT, "_huge_pages", "Give Python's objects memory in huge pages.", -1, methods,
    NULL, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit__huge_pages(void)
{
    return PyModule_Create(&module);
}
