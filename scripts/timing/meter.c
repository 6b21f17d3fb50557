// Counts each thread's takes of Python 3.11's lock, when preloaded. Python takes and drops it under one mutex,
// so each unlock of that ends one of the two.
#define Py_BUILD_CORE
#include <Python.h>
#include <dlfcn.h>
#include <internal/pycore_runtime.h>

#pragma weak _PyRuntime

enum { THREADS = 512 };

struct meter {
	int64_t thread, takes, held; // in nanoseconds
	int64_t since;
} meters[THREADS];
int metered;

int64_t now(void);

int pthread_mutex_unlock(pthread_mutex_t *mutex) {
	static int (*unlock)(pthread_mutex_t *);
	static __thread struct meter *own;
	if (!unlock)
		unlock = dlsym(RTLD_NEXT, "pthread_mutex_unlock");
	if (!&_PyRuntime || mutex != &_PyRuntime.ceval.gil.mutex)
		return unlock(mutex);
	if (!own) {
		own = &meters[metered < THREADS - 1 ? metered++ : THREADS - 1];
		own->thread = gettid();
	}
	if (_Py_atomic_load_relaxed(&_PyRuntime.ceval.gil.locked)) {
		own->takes++;
		own->since = now();
	} else if (own->since) {
		own->held += now() - own->since;
	}
	return unlock(mutex);
}
