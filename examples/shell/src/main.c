#include "count.h"

int main(void) { printf("%d %s\n", count_words(stdin), UNIT); }
