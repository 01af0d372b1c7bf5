/* Take objects off the garbage collector's lists: one call for tens of thousands of them. Who uses it: gc_tuning.py. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

PyDoc_STRVAR(untrack_young_doc,
"untrack_young((type, ...)) -> int\n\n"
"Have the collector forget those objects of its youngest generation that are exactly of one of these types; return how\n"
"many there were.");

/* The list of objects must be freed before another thread runs, so it never leaves this function: with the extra
   reference, a tuple that the other thread is building could not be resized (SystemError). */
static PyObject *untrack_young(PyObject *module, PyObject *types)
{
    (void)module;
    if (!PyTuple_Check(types)) {
        PyErr_SetString(PyExc_TypeError, "a tuple of types is needed");
        return NULL;
    }
    PyObject *collector = PyImport_ImportModule("gc");
    if (collector == NULL)
        return NULL;
    PyObject *objects = PyObject_CallMethod(collector, "get_objects", "i", 0);
    Py_DECREF(collector);
    if (objects == NULL)
        return NULL;
    Py_ssize_t kinds = PyTuple_GET_SIZE(types), found = 0;
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(objects); at++) {
        PyObject *object = PyList_GET_ITEM(objects, at);
        for (Py_ssize_t kind = 0; kind < kinds; kind++)
            if ((PyObject *)Py_TYPE(object) == PyTuple_GET_ITEM(types, kind)) {
                /* Safe if it is already untracked, and deallocation accepts an untracked object. */
                PyObject_GC_UnTrack(object);
                found++;
                break;
            }
    }
    Py_DECREF(objects);
    return PyLong_FromSsize_t(found);
}

static PyMethodDef methods[] = {
    {"untrack_young", untrack_young, METH_O, untrack_young_doc},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef module = {
    PyModuleDef_HEAD_INIT, "_untrack", "Take objects off the garbage collector's lists.", -1, methods,
    NULL, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit__untrack(void)
{
    return PyModule_Create(&module);
}
